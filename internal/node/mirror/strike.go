package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/node/leadership"
)

// With ReleaseOnCrash, proofs that all voters have exited cut Wait down to what the cell owes to others.
//
//  1. A Raft leader puts a roll into the head: the voters, and the longest promise to anybody else.
//  2. Each proof of an exit carries the last stamp of that replica. A Raft leader raises its stamp before its term
//     begins, and before it gives a vote or makes a promise that its roll lacks. That needs no store.
//  3. A proof strikes a voter only from a roll whose stamp is not below the proof's.
//  4. Take any roll, however old, and the first vote or promise that it lacks. A Raft leader has made that, and
//     is on the roll, because all earlier votes are. An earlier term could not commit it. So by step 2, that
//     leader's stamp is above the roll's, or it has none. Nobody can strike it.
//  5. So if all are struck, the roll lacks nothing. Nobody grants or renews any more, and the voters' own holders
//     have stopped. Other promises end within Owed from the last strike, and members' caches within a read lease.
//  6. A voter that outlives all others gives up its cell. Its program may still use the time that Remaining has given.
//     So it counts as exited only when its Raft has ended, and its program has released every lock.
//
// So a roll may be late, lost, dropped by an older release, or brought back by the store. That only costs time.
// But the roll of an earlier cell says nothing about the present one. So a claim drops it, and if the store brings it
// back, it is like a closed head that comes back.

// strikeInterval is the pause between two reads of a survivor that still counts as the Raft leader.
const strikeInterval = 50 * time.Millisecond

// Exit is what a replica knows of the end of a voter.
type Exit struct {
	Stamp     uint64 // of a proof; 0 without one
	KeepsLock bool   // the voter has given up, but its program has not released every lock in time
}

// roll is the part of the head for these rules.
type roll struct {
	Roll      leadership.Roll `json:",omitzero"`
	Struck    []string        `json:",omitempty"` // the voters of Roll that have exited
	KeepsLock string          `json:",omitempty"` // the voter with Exit.KeepsLock; only for the log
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

// withRoll returns h with r, unless it has a later roll. A strike stays true, because a server never comes back.
func (h head) withRoll(r *leadership.Roll) head {
	if r != nil && r.Stamp >= h.Roll.Stamp {
		h.Roll, h.Struck = *r, without(h.Struck, without(h.Struck, r.Voters))
	}
	return h
}

// outwaitsRenewers is called for each renewal of h. It reports whether no other replica trusts a renewal of its own any
// more. Only then may the head get its first roll; see step 25 of the mirror's argument.
func (m *Mirror) outwaitsRenewers(h head) bool {
	if h.By != m.config.ID || m.renewsSince.Load() == nil {
		m.renewsSince.Store(new(time.Now()))
	}
	return time.Since(*m.renewsSince.Load()) > withDrift(vouchTime)
}

// strike acts on the proofs that this replica has. It reports whether that was all for this turn.
//
// The last voter serves no FastGet once it has given up. So it first strikes the others, which shows that the store
// takes writes, and it gives up only if that saves more time than Owed still costs.
func (m *Mirror) strike(ctx context.Context, o observer, h head, v View) (isDone bool, err error) {
	if !o.lacksJoin || !o.mayOwn(h) || !h.Leased || h.isFree() || h.Epoch < o.lastEpoch {
		return false, nil
	}
	next := h
	for _, id := range h.unstruck() {
		if exit := m.config.Replica.ExitOf(id); h.covers(exit.Stamp) {
			next.Struck = append(slices.Clip(next.Struck), id)
		} else if exit.KeepsLock {
			next.KeepsLock = id
		}
	}
	hasNews := len(next.Struck) > len(h.Struck) || next.KeepsLock != h.KeepsLock
	lacksQuorum := 2*len(without(v.Servers, next.Struck)) <= len(v.Servers) // The roll may lack voters that it knows.
	isLast := slices.Equal(next.unstruck(), []string{v.Server}) && h.covers(v.Stamp) && lacksQuorum && 2*h.Roll.Owed < h.Wait
	switch {
	case isLast && v.Leads: // A Raft leader may still finish the removal of the other voter.
		life.Sleep(ctx, strikeInterval)
		life.Wake(m.headDue)
	case hasNews && (isLast || !v.HasLeader):
		next.Phase = doubted
		err = m.writeDoubt(ctx, h, next)
	case isLast:
		m.config.Replica.GiveUp()
	default:
		return false, nil
	}
	return true, err
}

// NoteExit is called when the replica has got a proof.
func (m *Mirror) NoteExit() { life.Wake(m.headDue) }
