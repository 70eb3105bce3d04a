package head

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
)

// This file strikes voters from the roll; see steps 13 to 16 of the argument.

// strikeInterval is the pause between two reads of a survivor that still counts as the Raft leader.
const strikeInterval = 50 * time.Millisecond

// roll is the part of the head for these rules.
type roll struct {
	Roll      Roll     `json:",omitzero"`
	Struck    []string `json:",omitempty"` // the voters of Roll that have exited
	KeepsLock string   `json:",omitempty"` // the voter with exit.keepsLock; only for the log
}

// unstruck returns the voters of the roll that may still run.
func (r roll) unstruck() []string { return without(r.Roll.Voters, r.Struck) }

func without(all, some []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(id string) bool { return slices.Contains(some, id) })
}

func (r roll) hasRoll() bool { return len(r.Roll.Voters) > 0 }

// isDeserted reports whether all voters of the head's cell have exited.
func (r roll) isDeserted() bool { return r.hasRoll() && len(r.unstruck()) == 0 }

// covers reports whether a proof with that stamp may strike a voter.
func (r roll) covers(stamp uint64) bool { return stamp != 0 && stamp <= r.Roll.Stamp }

// rewardsGivingUp reports whether the exit of the last voter would save more time than Owed still costs.
func (h Head) rewardsGivingUp() bool { return 2*h.Roll.Owed < h.Wait }

// withRoll returns h with this replica's roll, unless h has a later one. A strike stays true, because a server never
// comes back. l may be nil.
func (h Head) withRoll(l *Lease) Head {
	if l == nil {
		return h
	}
	if r := l.roll.Load(); r != nil && r.Stamp >= h.Roll.Stamp {
		h.Roll, h.Struck = *r, without(h.Struck, without(h.Struck, r.Voters))
	}
	return h
}

// outwaitsRenewers is called for each renewal of h. It reports whether no other replica trusts a renewal of its own any
// more. Only then may the head get its first roll; see step 25 of the mirror's argument.
func (k *Keeper) outwaitsRenewers(h Head) bool {
	if h.By != k.config.ID || k.renewsSince.Load() == nil {
		k.renewsSince.Store(new(time.Now()))
	}
	return time.Since(*k.renewsSince.Load()) > withDrift(vouchTime)
}

// strike acts on the proofs that this replica has. It reports whether that was all for this turn.
//
// The last voter serves no FastGet once it has given up. So it first strikes the others, which shows that the store
// takes writes, and it gives up only if that saves more time than Owed still costs.
func (k *Keeper) strike(ctx context.Context, o observer, h Head, v View) (isDone bool, err error) {
	if !o.lacksJoin || !o.mayOwn(h) || !h.Leased || h.isFree() || h.Epoch < o.lastEpoch {
		return false, nil
	}
	next := h
	for _, id := range h.unstruck() {
		if exit := k.exitOf(id); h.covers(exit.stamp) {
			next.Struck = append(slices.Clip(next.Struck), id)
		} else if exit.keepsLock {
			next.KeepsLock = id
		}
	}
	hasNews := len(next.Struck) > len(h.Struck) || next.KeepsLock != h.KeepsLock
	lacksQuorum := 2*len(without(v.Servers, next.Struck)) <= len(v.Servers) // The roll may lack voters that it knows.
	isLast := slices.Equal(next.unstruck(), []string{v.Server}) && h.covers(k.config.Lease.stamps.last.Load()) && lacksQuorum && h.rewardsGivingUp()
	switch {
	case isLast && v.Leads: // A Raft leader may still finish the removal of the other voter.
		life.Sleep(ctx, strikeInterval)
		life.Wake(k.due)
	case hasNews && (isLast || !v.HasLeader):
		next.Phase = Doubted
		err = k.writeDoubt(ctx, h, next)
	case isLast:
		k.config.Lease.isLastVoter.Store(true)
		// This cannot repeat by itself, because it takes the exit of another process each time.
		k.config.Life.Fail(fault.RestartableError{
			Err: fmt.Errorf("%w: all other voters have exited", fault.ErrNoQuorum), Cure: "restart the process", IsAwaited: true,
		})
	default:
		return false, nil
	}
	return true, err
}
