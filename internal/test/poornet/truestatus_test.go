package poornet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
)

// A voter that responds, but is still fetching old entries over a thin link, does not count as a spare.
func TestVoterFarBehindIsNoSpare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newCell(t, 3, withHeartbeat(time.Second))
		leader := cell.Node(0)
		wantStatus := func(when string, tolerated int, catchingUp ...string) {
			t.Helper()
			s := leader.Status()
			var got []string
			for _, m := range s.Members {
				if m.CatchingUp {
					got = append(got, m.ID)
				}
			}
			if s.Tolerated != tolerated || !slices.Equal(got, catchingUp) {
				t.Errorf("%s: %d may fail and %v catch up, want %d and %v", when, s.Tolerated, got, tolerated, catchingUp)
			}
		}
		cell.Stop(2)
		for i := range 32 {
			_, err := leader.Set(t.Context(), fmt.Sprint("/key", i), make([]byte, 128<<10))
			must(t, err)
		}
		time.Sleep(25 * time.Second)
		wantStatus("while n2 is down", 0)

		cell.setMemberLinks(poorlink.Link{Rate: 512 * poorlink.Kbit, Queue: 100 * time.Millisecond}) // a minute for the keys
		cell.Restart(2)
		time.Sleep(20 * time.Second)
		wantStatus("while n2 catches up", 0, "n2")

		cell.setMemberLinks(poorlink.Link{})
		time.Sleep(20 * time.Second)
		wantStatus("after n2 has caught up", 1)
	})
}

// startWrites starts count concurrent writes that each may take 3 s, and counts those that meet a full queue.
func startWrites(t *testing.T, writers *sync.WaitGroup, write call, count int, refused *atomic.Int64) {
	for range count {
		writers.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			if errors.Is(write(ctx), chubby.ErrOverloaded) {
				refused.Add(1)
			}
		})
	}
}

// A follower whose uplink has collapsed stays stalled after its queue is full and refuses every write at once.
func TestFollowerWithStuckQueueIsStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newCell(t, 3, withHeartbeat(time.Second), func(o *chubby.Options) { o.Limits.PendingCommands = 2 })
		follower := cell.Node(2)
		cell.net.SetLink("n2", poorlink.Link{Rate: 64 * poorlink.Kbit, Queue: 50 * time.Millisecond})
		var writers sync.WaitGroup
		defer writers.Wait()
		var refused atomic.Int64
		write := newWrite(follower.Client, 200<<10)
		for second := range 60 {
			startWrites(t, &writers, write, 2, &refused)
			time.Sleep(time.Second)
			if s := follower.Status(); second >= 30 && !s.Stalled {
				t.Fatalf("after %d s and %d refusals, the follower is not stalled", second, refused.Load())
			}
		}
		if refused.Load() < 100 {
			t.Errorf("only %d writes were refused, so the queue was not full", refused.Load())
		}
	})
}

// A distant follower that refuses most of each burst is not stalled, because its queue moves.
func TestFollowerWithMovingQueueIsNotStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newCell(t, 3, withHeartbeat(time.Second), func(o *chubby.Options) { o.Limits.PendingCommands = 2 })
		follower := cell.Node(2)
		cell.net.SetDefaultRoundTrip(120 * time.Millisecond)
		var refused atomic.Int64
		for burst := range 20 { // the bursts begin at every phase of the node's own checks
			var writers sync.WaitGroup
			startWrites(t, &writers, newWrite(follower.Client, 0), 20, &refused)
			writers.Wait()
			time.Sleep(3 * time.Second)
			if follower.Status().Stalled {
				t.Fatalf("the follower is stalled after burst %d", burst)
			}
		}
		if refused.Load() == 0 {
			t.Error("no write was refused, so the test shows nothing")
		}
	})
}
