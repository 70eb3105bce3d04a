package mirrors

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/node/head"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// startBusy starts a pair whose Raft leader always has a log entry in flight. Each entry asks in vain for a lock with
// a short lock-delay, so a promise that the state lacks is always in flight too.
func startBusy(t *testing.T) proving {
	p := startProving(t, 2)
	n := p.Leader()
	p.check(errorOf(n.Lock(p.within(time.Second), "/busy")))
	p.Delay(20*time.Millisecond, 20*time.Millisecond)
	for range 3 {
		s, err := n.NewSession(p.within(time.Second), chubby.SessionOptions{})
		p.check(err)
		p.spawn(func(ctx context.Context) {
			for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
				_, _ = s.TryLock(ctx, "/busy", chubby.LockDelay(100*time.Millisecond))
			}
		})
		time.Sleep(113 * time.Millisecond) // Callers that begin together share each entry.
	}
	return p
}

// A remote client's session leaves the roll also while the cell is busy.
func TestBusyCellForgetsClosedRemoteClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startBusy(t)
		c := p.Dial()
		p.check(errorOf(c.Set(p.within(5*time.Second), "/other", nil)))
		p.check(c.Close())
		time.Sleep(3 * time.Second) // Under this load, the pause between two counts of the roll can grow to 2 s.
		p.kill(p.fromLeader(0)...)
		p.wantTakeover(0, quickTakeover)
	})
}

// A lock-delay leaves Wait also while the cell is busy, so that it prolongs no later takeover.
func TestBusyCellForgetsEndedLockDelay(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		p := startBusy(t)
		wait := func() time.Duration {
			h, err := head.Parse([]byte(p.store.Values()["head"]))
			p.check(err)
			return h.Wait
		}
		p.check(p.hold(0, 0, time.Minute).Unlock(p.within(time.Second)))
		if wait() < time.Minute {
			t.Fatalf("Wait is %v just after a lock-delay of a minute", wait())
		}
		time.Sleep(100 * time.Second) // 20 s until it is forgotten, and then Wait runs down.
		if wait() > 30*time.Second {
			t.Errorf("Wait is still %v", wait())
		}
	})
}

// The end of a session makes the Raft leader count its roll while a lock with a lock-delay is in flight.
func TestRollKeepsLockDelayInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 3 * time.Second
		p := startProving(t, 2)
		n := p.Leader()
		own, err := n.NewSession(p.within(time.Second), chubby.SessionOptions{})
		p.check(err)
		ending, err := n.NewSession(p.within(time.Second), chubby.SessionOptions{})
		p.check(err)
		p.Delay(20*time.Millisecond, 20*time.Millisecond)
		refuseSaves(p.links...) // A saved lock would bring its lock-delay to the next cell.
		p.spawn(func(ctx context.Context) { _ = ending.Close(ctx) })
		time.Sleep(20 * time.Millisecond)
		p.check(errorOf(own.Lock(p.within(time.Second), "/lock", chubby.LockDelay(delay))))
		time.Sleep(time.Second)
		p.kill(0, 1)
		p.restart(0, 1)
		p.wantTakeover(delay, time.Minute)
	})
}

// A Raft leader counts its promises again every 10 s of its term. Here, a lock with a lock-delay is in flight at that moment.
func TestHorizonKeepsLockDelayInFlight(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		const delay = 30 * time.Second
		old := startProving(t, 2)
		leader := 1 - old.Index(old.Leader())
		old.check(old.Leader().TransferLeadership(old.within(5*time.Second), fmt.Sprint("n", leader)))
		count := time.After(10*time.Second - 150*time.Millisecond)
		old.check(old.hold(leader, 0, delay).Unlock(old.within(time.Second)))
		old.Delay(50*time.Millisecond, 50*time.Millisecond)
		refuseSaves(old.links...) // A saved lock would bring its lock-delay to the next cell.
		<-count
		first := old.hold(leader, 0, delay) // One round trip opens the session, and the next one locks.
		time.Sleep(time.Minute)
		old.cutStore(true)
		startWithoutJoin(t, old.store, 1).wantLockAfter(first, delay, 3*time.Minute)
	})
}
