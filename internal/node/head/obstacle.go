package head

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// Package health shows the text before the first "; " as the cause, and the rest as the fix.

// cureOtherCell names the head last, because the waiting replica would rebuild it from the copy.
const cureOtherCell = "otherwise give each cell its own mirror; only if this store is a copy of that cell's, as from a dump, " +
	"delete the mirror's pieces (partaaaa and so on), copy and changes in it, and then its head, to start empty"

// The texts of a store that has failed testStore.
const (
	UnsafeCause = "the mirror's store ignores the conditions of writes, so it cannot prevent a second cell"
	UnsafeFix   = "move the mirror to a store that has conditional writes"
)

var (
	ErrStranger = errors.New("this cell saves nothing, because the mirror has the keys of another cell")
	ErrUnowned  = errors.New("the mirror's head is not known to name this cell and this replica")
	ErrUnsafe   = errors.New(UnsafeCause + "; " + UnsafeFix)
)

// IsUnsafe reports whether the store has ignored the condition of a write.
func (k *Keeper) IsUnsafe() bool { return k.isUnsafe.Load() }

// Obstacle returns why the head would let no cell bootstrap, as far as that is known without a call to the store.
// A claim for the epoch own, that of the list which this node has saved, is no obstacle.
func (k *Keeper) Obstacle(own uint64) error {
	if err := k.failure.Load(); err != nil {
		return *err
	}
	if k.isUnsafe.Load() {
		return ErrUnsafe
	}
	if h := k.seen.Load(); h != nil && (own == 0 || h.Epoch != own || h.Cell != k.config.Cell) {
		return k.observe(*h).obstacleIn(*h)
	}
	return nil
}

// ObstacleIn returns why this replica may not claim h, or nil.
func (k *Keeper) ObstacleIn(h Head) error {
	if err := k.observe(h).obstacleIn(h); err != nil {
		return cmp.Or(k.Obstacle(0), err) // A head cannot die in a read-only store, so that cause comes first.
	}
	return nil
}

// obstacleIn returns why this replica may not claim h, or nil.
func (o observer) obstacleIn(h Head) error {
	owner := cmp.Or(h.By, "an unknown replica")
	switch {
	case o.mayClaim(h):
		return nil
	case !h.IsEmpty() && h.Cell != o.cell:
		return fmt.Errorf("%w: the mirror belongs to cell %q, not %q; if a rollout has changed Cell, undo that; %s",
			fault.ErrWrongCell, h.Cell, o.cell, cureOtherCell)
	case h.IsForeignTo(o.credentials):
		return CredentialsError(owner, o.credentials)
	case h.Phase == Doubted && o.voters == responding:
		fix := "let Join lead to it, and repair its access to the store"
		if o.lacksJoin {
			fix = "repair its access to the store; if only this replica has the repair, as with a new password, " +
				"wait until that cell has paused, which takes up to its GracePeriod; " +
				"if this message stays, stop its replicas, and lose what they have not saved"
		}
		return fmt.Errorf("%w: the mirror shows a running cell, of epoch %d, which responds at %s but does not renew the head; "+
			"%s; only if this store is a copy of that cell's, delete the mirror's head in it",
			fault.ErrNoLeader, h.Epoch, strings.Join(h.Voters, ", "), fix)
	case !o.lacksJoin:
		wait := "once this process has run for about 20 s"
		if h.Leased {
			wait = fmt.Sprintf("in about %v", o.timeToClaim(h))
		}
		return fmt.Errorf("%w: the mirror shows a running cell, of epoch %d, last renewed by %s; if that cell has died, "+
			"the wait ends %s; otherwise Join or the secret does not lead to it, or two services share the mirror",
			fault.ErrNoLeader, h.Epoch, owner, wait)
	case h.IsEmpty(), h.Phase == Closed, h.Leased && h.Phase == Dead:
		return fmt.Errorf("%w: watching the mirror for a running cell; "+
			"wait, because"+cure.TakesOver+"%v", fault.ErrNoLeader, o.timeToClaim(h))
	case !h.Leased && h.Phase == Running && len(h.Voters) > 0: // as in each rolling update that drops Join
		return fmt.Errorf("%w: the mirror's cell, last renewed by %s, has a replica with Join; "+
			"wait up to %v for that cell to renew the mirror", fault.ErrNoLeader, owner, roundWait(silence-o.seen))
	case !h.Leased:
		return fmt.Errorf("%w: the mirror's cell, last renewed by %s, has a replica with Join, so it may run without the store; "+
			"give the replicas their Join and Expect back, and remove both in a rolling update of a running cell; "+
			"only if that cell is dead and Join is gone for good, delete the mirror's head", fault.ErrNoLeader, owner)
	}
	return fmt.Errorf("%w: the mirror is leased to the cell of %s; if that cell has died, wait, because"+cure.TakesOver+"%v",
		fault.ErrNoLeader, owner, o.timeToClaim(h))
}

// CredentialsError is for a mirror whose owner a replica with these credentials could not have connected to.
func CredentialsError(owner string, credentials []string) error {
	fix := "if this cell's secret has changed, set the old one as SecondSecret; if the old one is lost, or the cell changes " +
		"between a secret and certificates, delete only the mirror's head, which keeps all keys, but works only while no cell runs"
	if len(credentials) == 0 {
		fix = "if this replica belongs to that cell, give it the cell's secret or a certificate, because it has neither"
	}
	return fmt.Errorf("%w: the mirror belongs to a cell with another secret or kind of credentials, last renewed by %s; %s; %s",
		fault.ErrWrongCell, owner, fix, cureOtherCell)
}

func (h Head) strangerError() error {
	return fmt.Errorf("%w: cell %q of epoch %d, last renewed by %s", ErrStranger, h.Cell, h.Epoch, h.By)
}
