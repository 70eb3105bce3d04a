package celltest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Each log entry costs the followers a flush. These tests fail if the Raft leader has more small
// entries in flight.

// writeAtRate starts a write at each interval, however long the earlier ones take, until stop is called.
func writeAtRate(t *testing.T, n *chubby.Node, interval time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	writers.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			writers.Go(func() { _, _ = n.Set(ctx, fmt.Sprint("/load/", i%100), make([]byte, 100)) })
			time.Sleep(interval)
		}
	})
	return func() { cancel(); writers.Wait() }
}

// Steady small writes do not pile up at followers whose disks are slower than the Raft leader's.
func TestSmallWritesDoNotPileUpAtSlowFollowers(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	const ms = time.Millisecond
	for _, c := range []struct {
		name                      string
		roundTrip, flush1, flush2 time.Duration
		call                      func(*testing.T, *chubbytest.Cell)
		want                      time.Duration
	}{
		{"Set with two slow followers", 2 * ms, 20 * ms, 20 * ms,
			func(t *testing.T, cell *chubbytest.Cell) { mustSet(t, cell.Node(0), "/key", "") }, 60 * ms},
		{"Get on the slow follower", 20 * ms, 15 * ms, ms,
			func(t *testing.T, cell *chubbytest.Cell) { wantGet(t, cell.Node(1), "/key", "") }, 80 * ms},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := leadFrom(t, cell, 0)
				slowDown(cell, c.roundTrip, ms)
				cell.SlowDisk(1, c.flush1)
				cell.SlowDisk(2, c.flush2)
				defer writeAtRate(t, leader, ms)()
				time.Sleep(2 * time.Second)
				took := make([]time.Duration, 21)
				for i := range took {
					time.Sleep(7 * ms)
					began := time.Now()
					c.call(t, cell)
					took[i] = time.Since(began)
				}
				slices.Sort(took)
				if got := took[len(took)/2]; got > c.want {
					t.Errorf("the median call took %v, want at most %v", got, c.want)
				}
			}, withoutLog)
		})
	}
}

// Callers that each wait for their response share one log entry, and so one flush, in each round. Where
// entries overlap, they share up to eight.
func TestWaitingCallersShareFlushes(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, c := range []struct {
		roundTrip, flush time.Duration
		entries          uint64 // the most in a round
	}{
		{200 * time.Microsecond, 5 * time.Millisecond, 2},
		{20 * time.Millisecond, 5 * time.Millisecond, 2},
		{20 * time.Millisecond, time.Millisecond, 8},
	} {
		t.Run(fmt.Sprintf("round trip %v, flush %v", c.roundTrip, c.flush), func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				const callers, rounds = 64, 50
				leader := leadFrom(t, cell, 0)
				slowDown(cell, c.roundTrip, c.flush)
				step, began, first := c.roundTrip+c.flush, time.Now(), leader.Status().CommitIndex
				var writers sync.WaitGroup
				for i := range callers {
					writers.Go(func() {
						time.Sleep(step * time.Duration(i) / callers)
						for range rounds {
							if _, err := leader.Set(t.Context(), fmt.Sprint("/key", i), make([]byte, 100)); err != nil {
								t.Error(err)
							}
						}
					})
				}
				writers.Wait()
				if got, want := time.Since(began), rounds*step*5/4; got > want {
					t.Errorf("the writes took %v, want at most %v", got, want)
				}
				if got := leader.Status().CommitIndex - first; got > c.entries*rounds {
					t.Errorf("the writes took %d log entries, want at most %d", got, c.entries*rounds)
				}
			}, withoutLog)
		})
	}
}
