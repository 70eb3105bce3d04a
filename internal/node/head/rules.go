package head

import (
	"time"

	"github.com/chubbygo/chubby/internal/state"
)

// This file has the decisions about the head. They read no clock and call no store; keeper.go does that.

const (
	renewInterval = 3 * time.Second   // between two renewals of the head
	retryInterval = time.Second       // after an error, and between the reads of a replica without a Raft leader
	silence       = 2 * renewInterval // takes a head from running to doubted, and again to the second doubt

	// deathTime is how long a cell shows no sign of life before its head is dead. By then a usual lease has ended, even
	// one that was renewed just before the next sign was due. So the next cell need not know the locks of such leases.
	// No step takes longer than silence, so that processes which exit after a few seconds still get there together.
	deathTime = renewInterval + state.UsualLeaseMillis*time.Millisecond*9/8
)

// observer is what a replica knows beside the head and its View.
type observer struct {
	cell, id    string
	credentials []string
	lacksJoin   bool

	seen      time.Duration // for how long it has seen this head, in a store that works
	lastEpoch uint64        // the greatest that its process has seen
	voters    response      // of the head's voters

	// Only the keeper fills these in.
	quiet    time.Duration // like seen, but without the time of the calls, so that a slow store ends no cell with Join
	hasOwned bool          // a head has named this replica's cell
	standsIn bool          // this follower has renewed the head last
}

// action is what a replica does with the head that it has read.
type action int

const (
	leave    action = iota // its cell owns the head, and another replica renews it or has closed it
	renew                  // it names its cell in the head
	watch                  // it has no Raft leader, and lets an unchanged head die
	outwait                // as watch, but it runs in a cell that will then take the head
	stayAway               // its cell is a stranger
	giveUp                 // its cell has been replaced
)

// decide returns the action that follows from h. A follower renews the head if the Raft leader does not,
// because that replica may lack the option, or may not reach the store.
func (o observer) decide(h Head, v View) action {
	// A clone is of the same line, so only its credentials show it. But a store that has named this cell is the right one.
	isKin := v.Root != nil && h.IsOfLine(o.cell, v.Root.Line()) && (o.hasOwned || !h.IsForeignTo(o.credentials))
	switch {
	case isKin && h.Line != "" && h.Epoch > v.Root.Epoch():
		return giveUp
	case !v.HasLeader, h.IsOwnedBy(v) && h.isDeserted(): // A nonvoter may not have noticed yet that its Raft leader is gone.
		return watch
	case h.IsOwnedBy(v) && h.Phase == Closed && !v.Leads: // It has not noticed yet that its Raft leader has ended the cell.
		return leave
	case h.IsOwnedBy(v):
		if !v.Leads && !(o.standsIn && h.By == o.id) && h.Phase == Running && !o.isSilent(h) {
			return leave
		}
	case h.IsEmpty():
	case !isKin || h.Epoch >= v.Root.Epoch():
		return stayAway
	case !h.isFree() && !o.hasOwned: // This cell has begun without the mirror, so its predecessor may still run.
		return outwait
	}
	return renew
}

// isSilent reports whether h has stayed unchanged for one period of its death.
func (o observer) isSilent(h Head) bool {
	if h.Phase == Doubted && h.DoubtedTwice {
		return o.quiet >= deathTime-2*silence
	}
	return o.quiet >= silence
}

// mayOwn reports whether h is empty, or of this replica's Cell and credentials.
func (o observer) mayOwn(h Head) bool {
	return h.IsEmpty() || h.Cell == o.cell && !h.IsForeignTo(o.credentials)
}

// doubt returns h one step nearer to its death, and whether that write is due.
func (o observer) doubt(h Head) (next Head, isDue bool) {
	switch next, isDue = h, o.isSilent(h); {
	case h.isFree() || !o.mayOwn(h):
		return h, false
	case h.Leased:
		next, isDue = o.countDown(h)
	case h.Phase == Running:
		next.Phase, next.DoubtedTwice = Doubted, false
	case !h.DoubtedTwice:
		next.DoubtedTwice = true
	default:
		next.Phase = Dead
	}
	// A cell that has responded may only miss the store, be electing a Raft leader, or have renewed leases until a moment ago.
	return next, isDue && (next.Phase != Dead || o.voters == unreachable || h.isDeserted())
}

// countDown is doubt for a head that is a lease. countWait takes the time off.
func (o observer) countDown(h Head) (next Head, isDue bool) {
	next, isDue = h, o.seen >= min(markInterval, h.Wait)
	if next.Phase = Doubted; h.Phase == Doubted && o.seen >= h.Wait { // The voters are asked only about a doubted head.
		next.Phase = Dead
	}
	return next, isDue
}

// prolong returns the head of another line with a Wait that covers the time left until this cell's horizon, and whether
// that write is due. Such a head has come with a dump. This cell cannot renew it, but may still have holders.
// No replica without Join claims the open head of a cell with Join, so that head stays as it is.
func (o observer) prolong(h Head, left time.Duration) (next Head, isDue bool) {
	isDue = left > 0 && o.mayOwn(h) && (h.Phase == Closed || h.Leased && (h.Phase == Dead || h.Wait-o.seen < left || h.hasRoll()))
	h.roll = roll{}                                                                // The exits of its voters say nothing about this cell.
	h.Phase, h.Leased, h.Wait = Doubted, true, max(h.Wait, withDrift(left)+o.seen) // countWait takes the time seen off.
	return h, isDue
}

// mayClaim reports whether this replica may take part in a bootstrap that claims h. Without Join, it does so alone.
func (o observer) mayClaim(h Head) bool {
	switch {
	case !o.mayOwn(h):
		return false
	case !o.lacksJoin:
		return h.isFree()
	case h.Epoch < o.lastEpoch: // The store has lost the head of a later cell, which may still run.
		return h.isFree() && o.seen >= unknownWait
	case h.IsEmpty(): // A running cell would have written it again.
		return o.seen >= markInterval
	case h.Phase == Closed:
		return true
	}
	return h.Leased && h.Phase == Dead // A member with Join does not stop for the store.
}

// timeToClaim returns how long this replica still waits for a head that is a lease, unless a cell renews it.
func (o observer) timeToClaim(h Head) time.Duration {
	left := h.Wait - o.seen
	switch {
	case !o.lacksJoin:
	case h.Epoch < o.lastEpoch && h.isFree():
		left = unknownWait - o.seen
	case h.Epoch < o.lastEpoch:
		left = max(left, 0) + unknownWait
	case h.IsEmpty():
		left = markInterval - o.seen
	}
	return max(left, time.Second).Round(time.Second)
}

// isLeased returns Leased for a renewal. A member that has not responded yet changes nothing, or a crash
// just after its admission would leave a head that nobody takes.
func (v View) isLeased(h Head) bool {
	return !v.SomeHaveJoin && (v.NoneHasJoin || h.Leased || h.IsEmpty())
}
