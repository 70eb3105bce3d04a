package celltest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// The tests in this file check that Raft elections do not keep a dead holder's lock held. The tests
// in inherit_test.go check that elections never release a lock too early.

// repeat calls trouble in a loop in the background, until stop is called.
func repeat(t *testing.T, trouble func()) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			trouble()
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// timeLockOfDeadHolder crashes a client right after it acquires a lock, and repeats trouble until
// another client has the lock. It returns the time since the first client requested the lock.
func timeLockOfDeadHolder(t *testing.T, cell *chubbytest.Cell, trouble func(), opts ...chubby.LockOption) time.Duration {
	t.Helper()
	dead, next := cell.Dial(), cell.Dial()
	began := time.Now()
	if _, err := dead.Lock(t.Context(), "/job", opts...); err != nil {
		t.Fatal(err)
	}
	cell.CrashClient(dead)
	defer repeat(t, trouble)()
	if _, err := next.Lock(within(t, 2*time.Minute), "/job"); err != nil {
		t.Errorf("the lock has not moved: %v", err)
	}
	return time.Since(began)
}

// elections lists ways to change the Raft leader every few seconds. In each, the former leader can
// still tell its successor how much of each lease has elapsed.
var elections = map[string]func(*chubbytest.Cell){
	"pauses": func(cell *chubbytest.Cell) {
		// Wait until the nodes have forgotten the last pause, so that the next pause causes an
		// election.
		time.Sleep(5 * time.Second)
		leader := cell.Index(cell.Leader())
		cell.Stall(leader)
		time.Sleep(600 * time.Millisecond)
		cell.Resume(leader)
	},
	"handovers": func(cell *chubbytest.Cell) {
		time.Sleep(2 * time.Second)
		leader := cell.Leader()
		_ = leader.TransferLeadership(context.Background(), fmt.Sprint("n", (cell.Index(leader)+1)%3))
	},
	"restarts": func(cell *chubbytest.Cell) {
		time.Sleep(5 * time.Second)
		cell.Restart(cell.Index(cell.Leader()))
	},
}

// A crashed process loses its lock on time, even if pauses, handovers or clean restarts change the
// Raft leader every few seconds.
func TestElectionsRenewNoLease(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for name, elect := range elections {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				// Without network delay, the successor would always get the elapsed lease times before a
				// closing leader exits, even if that leader did not wait for the request.
				cell.Delay(2*time.Millisecond, 2*time.Millisecond)
				defer cell.Delay(0, 0)
				first := cell.Leader().Status().Term
				took := timeLockOfDeadHolder(t, cell, func() { elect(cell) }, chubby.LockDelay(10*time.Second))
				// The lock must move after the 12 s lease, a safety margin and the 10 s LockDelay.
				if terms := cell.Leader().Status().Term - first; took < 23320*time.Millisecond || took > 30*time.Second || terms < 3 {
					t.Errorf("the lock moved after %v and %d terms", took, terms)
				}
			}, withoutLog)
		})
	}
}

// A dead holder's lock is released within 20 s, although one of three members is down and repeated
// pauses of another member cause elections.
func TestDeadHolderLockExpiresWithUnstableQuorum(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		cell.Crash(0)
		cell.Leader()
		took := timeLockOfDeadHolder(t, cell, func() {
			time.Sleep(5 * time.Second)
			cell.Stall(2)
			time.Sleep(300 * time.Millisecond)
			cell.Resume(2)
		})
		if took > 20*time.Second {
			t.Errorf("the lock moved after %v", took)
		}
	}, withoutLog)
}

// An operator can force a running client's session to expire, even while pauses, handovers or clean
// restarts change the Raft leader every few seconds.
func TestEndSessionCompletesDespiteElections(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	// The client keeps running, and asks each new Raft leader to renew its lease.
	for name, elect := range elections {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				operator := cell.Dial()
				held := mustLock(t, cell.Dial(), "/job").Context()
				info, err := operator.LockInfo(t.Context(), "/job")
				if err != nil {
					t.Fatal(err)
				}
				defer repeat(t, func() { elect(cell) })()
				if err := operator.EndSession(within(t, 20*time.Second), info.Holders[0].Session); err != nil || held.Err() == nil {
					t.Errorf("EndSession: %v; the holder's context: %v", err, held.Err())
				}
			}, withoutLog)
		})
	}
}
