package queues

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A member that is cut off counts each write that times out once, also after its sessions have expired.
func TestTimeoutsAreCountedThroughoutOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) {
			o.HeartbeatTimeout, o.SessionLease, o.GracePeriod = time.Second, 5*time.Second, time.Second
		})
		node := cell.Node(follower(cell))
		for name, call := range writeCalls {
			must(t, call(t.Context(), node.Client, name))
		}
		cell.Partition([]int{cell.Index(node)})
		defer cell.Heal()
		for round := range 5 {
			for name, call := range writeCalls {
				_, before := countWrites(node)
				ctx, cancel := context.WithTimeout(t.Context(), 1100*time.Millisecond)
				err := call(ctx, node.Client, "other")
				_ = call(ctx, node.Client, "other") // A call that is late from the start has not waited.
				cancel()
				if _, after := countWrites(node); errors.Is(err, context.DeadlineExceeded) && after-before != 1 {
					t.Errorf("round %d: %s counted as %d timeouts, want 1", round, name, after-before)
				}
			}
		}
		if _, timeouts := countWrites(node); timeouts < 12 {
			t.Errorf("got %d timeouts of 15 calls", timeouts)
		}
	})
}

// Writes that time out while they wait for their session's window are counted once.
func TestTimeoutsAreCountedBehindFullWindow(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		node := cell.Leader()
		_, err := node.Set(t.Context(), "/config", nil)
		must(t, err)
		reader := cell.DialWith(func(o *chubby.DialOptions) { o.CacheBytes = 1 << 20 })
		for range 3 {
			_, err := reader.Get(t.Context(), "/config")
			must(t, err)
			time.Sleep(50 * time.Millisecond)
		}
		cell.CrashClient(reader)
		var calls sync.WaitGroup
		calls.Go(func() { _, _ = node.Set(t.Context(), "/config", nil) }) // waits for the dead client's cache
		synctest.Wait()
		want := 0
		for range pace.WindowMax + 10 {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			if _, err := node.Set(ctx, "/value", nil); errors.Is(err, context.DeadlineExceeded) {
				want++
			}
			cancel()
		}
		calls.Wait()
		if _, got := countWrites(node); got == 0 || got != want {
			t.Errorf("got %d timeouts, want %d and more than 0", got, want)
		}
	})
}
