package head

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/cache"
)

// This file has the calls with which a cell takes the head, saves under it and closes it. Package mirror makes them.

const (
	// vouchTime is how long after the beginning of a successful renewal the head cannot die without proofs of exits.
	vouchTime = min(shortTerm, silence) - retryInterval
	// quorumPatience is how long a saver waits for its quorum before it asks the store instead.
	quorumPatience = 100 * time.Millisecond
)

// Claim is the cell that a bootstrap is about to begin.
type Claim struct {
	CellID, Line string
	Epoch        uint64
	Voters       []string // their addresses
	HasKeys      bool
}

// Claim replaces free, which is the head after which the bootstrap has loaded its state. If it returns false and nil,
// the cell will never get the head.
func (k *Keeper) Claim(free Head, c Claim) (ok bool, err error) {
	ctx := k.config.Life.Life()
	h, err := k.Read(ctx, 0)
	if err == nil && h.CellID != c.CellID && h.IsAt(free) {
		h = k.taken(h, c.CellID, c.Epoch, c.Line, c.Voters)
		h.Leased = true
		if err = k.write(ctx, h); err != nil {
			h, _ = k.Read(ctx, 0) // All initial members claim at once, and only one write succeeds.
		} else {
			k.renewsSince.Store(new(time.Time))
		}
	}
	if h.CellID != c.CellID {
		if k.config.Lease != nil && !h.IsEmpty() && !h.IsAt(free) {
			return false, nil // Another replica was faster, which is usual without Join.
		}
		return false, err
	}
	// An unsafe store must not lock up keys, so a cell that has some only reports a risk. But without Join,
	// nothing else keeps each replica from bootstrapping a cell of its own.
	if !c.HasKeys || k.config.Lease != nil {
		if k.testStore(ctx, h, free.version); k.isUnsafe.Load() {
			return false, ErrUnsafe
		}
	}
	k.logSlowTakeover(free)
	return true, nil
}

// AreLeasesOver reports whether Wait has covered all leases of the cell of h. A rebuilt head only guesses Wait; see step 7.
func (h Head) AreLeasesOver() bool { return h.Leased && h.Phase == Dead && h.CellID != "" }

// SilentFor returns for how long the cell of a dead head has at least renewed no lease. It may have done so until its
// next renewal of the head was due.
func (h Head) SilentFor() time.Duration {
	if !h.DoubtedTwice { // A release without the second doubt has declared it dead.
		return 2*silence - renewInterval
	}
	return deathTime - renewInterval
}

// IsSaver reports whether it is this replica's turn to save. Several savers would be safe, but each
// would replace the copy of the other.
func (k *Keeper) IsSaver(h Head, v View) bool {
	return v.Root != nil && h.IsOwnedBy(v) && h.By == k.config.ID && (v.Leads || !v.HasLeader || k.standsIn.Load())
}

// Hurry makes the next turn of Run begin at once.
func (k *Keeper) Hurry() { life.Wake(k.due) }

// IsOutdated reports whether a renewal by the replica with that view would tell others something new.
func (h Head) IsOutdated(v View, lacksJoin bool) bool {
	return !slices.Equal(h.Voters, v.Voters) || lacksJoin && h.Leased != v.isLeased(h)
}

// CannotBeDead reports whether this replica knows without the store that the head has lived until this call; see
// steps 23 to 25 in mirror/argument.go.
func (k *Keeper) CannotBeDead(ctx context.Context) bool {
	return k.hasRenewedLately() && (!k.wroteRoll.Load() || k.stillLeads(ctx))
}

func (k *Keeper) stillLeads(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, quorumPatience)
	defer cancel()
	return k.replica.StillLeads(ctx)
}

// hasRenewedLately also asks the wall clock, because the other one stops while a machine is suspended.
func (k *Keeper) hasRenewedLately() bool {
	at := k.renewedAt.Load()
	return at != nil && max(time.Since(*at).Abs(), time.Since(at.Round(0)).Abs()) <= vouchTime
}

// CheckOwner returns nil if the head names the cell of v now, and is not free.
func (k *Keeper) CheckOwner(ctx context.Context, v View) error {
	ctx, cancel := context.WithTimeout(ctx, slowTimeout)
	defer cancel()
	value, _, err := k.value.Load(ctx) // Read could hide a renewal that overtakes this read.
	if err != nil {
		return fmt.Errorf("cannot read the mirror's store: %w", err)
	}
	if h, _ := Parse(value); !h.IsOwnedBy(v) || h.Phase == Dead || h.Phase == Closed {
		return ErrUnowned
	}
	return nil
}

// AnswerDoubts keeps the head alive until ctx ends. The last save may take longer than a silent head lives, and
// waiting replicas would then begin without that save. A renewal in each turn would disturb a cell that goes on.
func (k *Keeper) AnswerDoubts(ctx context.Context, v View) {
	for life.Sleep(ctx, retryInterval) {
		if h, err := k.Read(ctx, 0); err == nil && h.IsOwnedBy(v) && h.Phase == Doubted {
			h.Phase = Running
			_ = k.write(ctx, h) // The next turn tries again.
		}
	}
}

// Renew replaces h with a head that names the cell of v.
func (k *Keeper) Renew(ctx context.Context, h Head, v View) error {
	return k.write(ctx, k.renewed(h, v))
}

// Close lets the next cell begin at once. The cell of v has ended, and the mirror has its last state; see step 6.
func (k *Keeper) Close(ctx context.Context, v View) error {
	k.outwaitCaches(ctx, v)
	h, err := k.Read(ctx, 0) // A long save outlasts a doubt and its answer.
	if err != nil || !h.IsOwnedBy(v) {
		return err
	}
	h = k.renewed(h, v)
	h.Phase = Closed
	return k.write(ctx, h)
}

// outwaitCaches waits until no remote client reads from its cache. Without Join, the next cell can begin at once.
func (k *Keeper) outwaitCaches(ctx context.Context, v View) {
	for s := range v.Root.Sessions() {
		if s.Caching && k.config.Lease != nil {
			life.Sleep(ctx, cache.LeaderLease)
			return
		}
	}
}
