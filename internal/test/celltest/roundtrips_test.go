package celltest

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// callCost is what a call waits for, one after the other.
type callCost struct{ roundTrips, flushes float64 }

// A lone call takes exactly the round trips and flushes that docs/internals/mechanisms.md lists.
func TestLoneCallsTakeTheDocumentedRoundTripsAndFlushes(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		voters int
		// from makes the calls, and to gets the lock or the event. Both count from the Raft leader, which is 0.
		from, to int
		remote   bool // from and to are two remote clients of the same member
		// The round trips of each call. A lock cycle has two flushes, Get has none, and all other calls have one.
		set, get, cycle, handover, event float64
	}{
		{name: "Raft leader", voters: 3, from: 0, to: 1, set: 1, get: 1, cycle: 2, handover: 1.5, event: 1.5},
		{name: "follower", voters: 3, from: 1, to: 2, set: 2, get: 1, cycle: 4, handover: 2, event: 2},
		{name: "follower among five voters", voters: 5, from: 1, to: 2, set: 2, get: 2, cycle: 4, handover: 2, event: 2},
		{name: "remote client of the Raft leader", voters: 3, from: 0, to: 0, remote: true, set: 2, get: 2, cycle: 4, handover: 2, event: 2},
		{name: "remote client of a follower", voters: 3, from: 1, to: 1, remote: true, set: 3, get: 2, cycle: 6, handover: 3, event: 3},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, c.voters, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Index(cell.Leader())
				from, to := (leader+c.from)%c.voters, (leader+c.to)%c.voters
				calls := loneCalls{t, cell.Node(from).Client, cell.Node(to).Client}
				if c.remote {
					calls = loneCalls{t, cell.Dial(), cell.Dial()}
					// A remote client chooses its member, so leave it only one, and let it move there.
					for _, other := range others(c.voters, from) {
						cell.CutClients(other)
					}
					mustSetClient(t, calls.from, "/key")
					mustSetClient(t, calls.to, "/key")
				}
				// The first two networks count round trips and flushes apart, and the third shows that they add up.
				for _, n := range []struct{ roundTrip, flush time.Duration }{
					{2 * time.Millisecond, 0}, {0, time.Millisecond}, {40 * time.Millisecond, 5 * time.Millisecond},
				} {
					cell.Delay(n.roundTrip/2, n.roundTrip/2)
					for i := range c.voters {
						cell.SlowDisk(i, n.flush)
					}
					for _, call := range []struct {
						name    string
						measure func() time.Duration
						cost    callCost
					}{
						{"Set", calls.timeSet, callCost{c.set, 1}},
						{"Get", calls.timeGet, callCost{c.get, 0}},
						{"Lock and Unlock", calls.timeLockCycle, callCost{c.cycle, 2}},
						{"a lock handover", calls.timeHandover, callCost{c.handover, 1}},
						{"a watch event", calls.timeEvent, callCost{c.event, 1}},
					} {
						want := time.Duration(call.cost.roundTrips*float64(n.roundTrip) + call.cost.flushes*float64(n.flush))
						if got := measureUndisturbed(call.measure, want); got != want {
							t.Errorf("with a round trip of %v and a flush of %v, %s takes %v, want %v (round trips: %v, flushes: %v)",
								n.roundTrip, n.flush, call.name, got, want, call.cost.roundTrips, call.cost.flushes)
						}
					}
				}
			}, calm, withoutLog)
		})
	}
}

// settlingTime is longer than any call here, together with the messages that follow the call.
const settlingTime = 300 * time.Millisecond

// measureUndisturbed repeats a call while it takes longer than want, because a call may have to open
// a session, or wait behind the cell's periodic work. A call that needs another round trip or flush
// is too slow in every attempt. Times are rounded, because even a message without a delay takes 1 µs.
func measureUndisturbed(measure func() time.Duration, want time.Duration) (got time.Duration) {
	for i := range 20 {
		// The pauses differ, so that the attempts cannot fall into step with a timer.
		time.Sleep(settlingTime + time.Duration(i)*7*time.Millisecond)
		if got = measure().Round(100 * time.Microsecond); got <= want {
			break
		}
	}
	return got
}

// loneCalls times one call of from. Locks and events go to the client to.
type loneCalls struct {
	t        *testing.T
	from, to *chubby.Client
}

func (c loneCalls) timeSet() time.Duration {
	began := time.Now()
	mustSetClient(c.t, c.from, "/key")
	return time.Since(began)
}

func (c loneCalls) timeGet() time.Duration {
	began := time.Now()
	if _, err := c.from.Get(within(c.t, time.Minute), "/key"); err != nil {
		c.t.Fatal(err)
	}
	return time.Since(began)
}

func (c loneCalls) timeLockCycle() time.Duration {
	began := time.Now()
	mustUnlock(c.t, mustLock(c.t, c.from, "/lock"))
	return time.Since(began)
}

// timeHandover measures from the call of Unlock until the waiter's Lock returns.
func (c loneCalls) timeHandover() time.Duration {
	held := mustLock(c.t, c.from, "/lock")
	unlock := scheduleCall(func() error { return held.Unlock(c.t.Context()) })
	next := mustLock(c.t, c.to, "/lock")
	took := unlock.finish(c.t)
	mustUnlock(c.t, next)
	return took
}

// timeEvent measures from the call of Set until the watch yields the event.
func (c loneCalls) timeEvent() time.Duration {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	events := c.to.Watch(ctx, "/key", chubby.WatchOptions{})
	set := scheduleCall(func() error {
		_, err := c.from.Set(ctx, "/key", nil)
		return err
	})
	for e, err := range events {
		if err != nil {
			c.t.Fatal(err)
		}
		if e.Kind == chubby.EventModified {
			return set.finish(c.t)
		}
	}
	c.t.Fatal("the watch ended without an event")
	return 0
}

// scheduledCall is a call that starts once the other client has had the time to start waiting.
type scheduledCall struct {
	began time.Time
	done  chan error
}

func scheduleCall(call func() error) scheduledCall {
	s := scheduledCall{time.Now().Add(settlingTime), make(chan error, 1)}
	time.AfterFunc(settlingTime, func() { s.done <- call() })
	return s
}

// finish returns the time from the start of the call until now, and then waits for the call.
func (s scheduledCall) finish(t *testing.T) time.Duration {
	took := time.Since(s.began)
	if err := <-s.done; err != nil {
		t.Fatal(err)
	}
	return took
}
