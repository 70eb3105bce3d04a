package head

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

const (
	headTimeout = 3 * time.Second  // for a member whose last call has succeeded
	slowTimeout = 10 * time.Second // for any other call, because connecting can take long

	headFormat = 1

	// anyCredentials stands for the credentials of a rebuilt head. An operator deletes the head after losing the
	// secret, so the head must pass to other credentials. But it must not pass to a laptop that has none.
	anyCredentials = "any"
)

// Phase says whether the owner of a head lives. Only the owner writes running and closed.
type Phase string

const (
	Running Phase = "running"
	Doubted Phase = "doubted"
	Dead    Phase = "dead"
	Closed  Phase = "closed"
)

// Checkpoint says how far the saved keys have followed their cell. The head only carries it. The save at
// Epoch and Index has every key up to the index Covers, which was current at Time.
type Checkpoint struct {
	Epoch, Index, Covers uint64
	Time                 time.Time
}

// Head is the small value, which is stored as JSON. The zero value stands for an empty mirror.
type Head struct {
	Format int `json:"ChubbyMirror"`
	Cell   string
	CellID string // "" if the head has been rebuilt from the copy
	Epoch  uint64
	Line   string // "" until the first owner has one
	Phase  Phase
	By     string     // the ID of the replica that has renewed the head
	Saved  Checkpoint `json:",omitzero"` // the last save that this replica knew of
	Nonce  string     // so that a store whose version is a checksum never repeats a version

	// A release that does not know the following fields drops them when it writes.
	lease
	roll
	Credentials  []string `json:",omitempty"` // the Config.Credentials of By, or anyCredentials
	Voters       []string `json:",omitempty"` // their addresses; a waiting replica asks them before it writes dead
	DoubtedTwice bool     `json:",omitempty"` // of a doubted or dead head without Leased: it was doubted for 6 s, and may die 4.5 s later
	Renewals     uint64   `json:",omitempty"` // how often cells have renewed the head; see "A paused cell" in argument.go
	SavesFirst   bool     `json:",omitempty"` // the cell confirms only writes that it has saved; only for reports

	version string
}

func Parse(value []byte) (h Head, err error) {
	if json.Unmarshal(value, &h) != nil || h.Format != headFormat || h.Epoch == 0 {
		return Head{}, fmt.Errorf("%w: the mirror's head is damaged, or of a newer release or another program; "+
			"give the mirror a place that nothing else uses, or delete a damaged head, which is then rebuilt", fault.ErrCorrupt)
	}
	return h, nil
}

func (h Head) IsEmpty() bool { return h.version == "" }
func (h Head) isFree() bool  { return h.IsEmpty() || h.Phase == Dead || h.Phase == Closed }

func (h Head) IsOwnedBy(v View) bool {
	if h.Cell != v.Root.Cell() || h.Epoch != v.Root.Epoch() {
		return false
	}
	if h.CellID == "" || v.CellID == "" {
		return h.Line == v.Root.Line() || h.Line == ""
	}
	return h.CellID == v.CellID
}

// IsOfLine reports whether the head belongs to that line, or has neither a line nor a saved state to lose.
func (h Head) IsOfLine(cell, line string) bool {
	return h.Cell == cell && (h.Line == line || h.Line == "" && h.Saved.Epoch == 0)
}

// IsForeignTo reports whether a replica with these credentials could not have connected to the head's owner.
// A head that names no credentials is foreign to nobody.
func (h Head) IsForeignTo(credentials []string) bool {
	return len(h.Credentials) > 0 && !slices.ContainsFunc(credentials, func(c string) bool {
		return slices.Contains(h.Credentials, c) || h.Credentials[0] == anyCredentials
	})
}

// renewed returns h as a head which shows that this replica's cell lives.
func (k *Keeper) renewed(h Head, v View) Head {
	if !h.IsOwnedBy(v) {
		k.keys.Recheck()
	} else if saved := k.keys.Checkpoint(); saved.Epoch != 0 {
		h.Saved = saved
	}
	h.Leased = v.isLeased(h)
	h.SavesFirst = k.keys.KeepsConfirmed() && h.Leased && (v.Leads || h.SavesFirst) // The Raft leader's Sync decides.
	h.Renewals++
	mayBeginRoll := k.outwaitsRenewers(h)
	if h = k.taken(h, v.CellID, v.Root.Epoch(), v.Root.Line(), v.Voters); h.hasRoll() || mayBeginRoll {
		h = h.withRoll(k.config.Lease)
	}
	return h
}

// taken returns h as the running head of a cell of this replica.
func (k *Keeper) taken(h Head, cellID string, epoch uint64, line string, voters []string) Head {
	if h.CellID != cellID {
		h.roll = roll{}
	}
	h.Cell, h.CellID, h.Epoch, h.Line, h.Phase, h.By = k.config.Cell, cellID, epoch, cmp.Or(line, h.Line), Running, k.config.ID
	h.Credentials, h.Voters, h.DoubtedTwice = k.config.Credentials, voters, false
	return h
}

// callLimit limits one call for the head. A member gives up a hanging call early, so that it can
// try again before its cell looks dead.
func (k *Keeper) callLimit() time.Duration {
	if k.keys.View().HasLeader && k.failure.Load() == nil {
		return headTimeout
	}
	return slowTimeout
}

// IsAt reports whether h and g are the results of reading one version.
func (h Head) IsAt(g Head) bool { return h.version == g.version }

// Seen returns the last head that was read or written, or nil.
func (k *Keeper) Seen() *Head { return k.seen.Load() }

// Read returns the head. It returns the empty head only if there is no copy either.
// For the limit 0, it chooses one.
func (k *Keeper) Read(ctx context.Context, limit time.Duration) (Head, error) {
	limit = cmp.Or(limit, k.callLimit())
	bounded, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	value, version, err := k.value.Load(bounded)
	if err != nil {
		return Head{}, fmt.Errorf("cannot read the mirror's store: %w", err)
	}
	if version == "" {
		k.seen.Store(nil)
		if err = k.rebuild(ctx); err == nil {
			k.noteSight(Head{})
		}
		return Head{}, err
	}
	h, err := Parse(value)
	if err != nil {
		return Head{}, err
	}
	h.version = version
	k.noteSight(h)
	if old := k.seen.Swap(&h); old == nil || old.Nonce != h.Nonce {
		k.keys.Recheck() // Somebody else has written, or the store has gone back.
	}
	return h, nil
}

// rebuild gives a missing head back to the cell of the copy. It returns nil only if there is no copy.
func (k *Keeper) rebuild(ctx context.Context) error {
	h, isSecured, err := k.keys.ReadOwner(ctx)
	if err != nil || h.Epoch == 0 {
		return err
	}
	if h.Phase = Running; isSecured {
		h.Credentials = []string{anyCredentials}
	}
	return cmp.Or(k.write(ctx, h), errors.New("the mirror's head was missing, and has been rebuilt from the copy"))
}

// write replaces the head that has h's version.
func (k *Keeper) write(ctx context.Context, h Head) error {
	ctx, cancel := context.WithTimeout(ctx, k.callLimit())
	defer cancel()
	began := time.Now()
	// A short session changes the roll twice between two reads of an observer, which must see a renewal to find the cell.
	if last := k.renewedAt.Load(); !k.wroteRoll.Load() || last == nil || began.Sub(*last) > retryInterval {
		h.Follows = h.Nonce
	}
	if h.hasRoll() {
		k.wroteRoll.Store(true) // first, because the write may succeed without a response
	}
	extendHorizon := k.countWait(&h)
	h.Format, h.Nonce = headFormat, rand.Text()
	value, err := json.Marshal(h)
	if err == nil {
		err = k.value.Swap(ctx, h.version, value)
	}
	if err != nil {
		return fmt.Errorf("cannot write to the mirror's store, which may be read-only: %w", err)
	}
	h.version = "unknown" // Each write follows a read of its own.
	k.seen.Store(&h)
	k.noteSight(h)
	if extendHorizon(); h.Phase == Running {
		k.renewedAt.Store(&began)
	}
	k.keys.NoteWrite()
	return nil
}

// testStore asks the store to create the head h, which exists, and to replace a version that is past. Only a
// store that ignores the conditions of writes does either. Some stores check only the first condition.
func (k *Keeper) testStore(ctx context.Context, h Head, pastVersion string) {
	for _, h.version = range slices.Compact([]string{"", pastVersion}) {
		if !k.isUnsafe.Load() && k.write(ctx, h) == nil {
			k.isUnsafe.Store(true)
		}
	}
}
