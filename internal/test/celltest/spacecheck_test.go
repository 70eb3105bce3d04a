package celltest

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A node refuses a load soon after it has passed Limits.MinFreeDisk, even if the load is faster than
// any timer, and also just after a compaction has shortened the log.
func TestFastLoadEndsNearMinFreeDisk(t *testing.T) {
	t.Parallel()
	const valueBytes, overshootMax = 64 << 10, 2<<20 + 2*64<<10
	for _, room := range []int64{3 << 20, 14 << 20} { // The log is compacted at 13.6 MiB.
		t.Run(fmt.Sprint("room=", room), func(t *testing.T) {
			var free atomic.Int64
			free.Store(floor + room)
			inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
				n, value := cell.Leader(), make([]byte, valueBytes)
				for {
					_, err := n.Set(t.Context(), "/key", value)
					if errors.Is(err, chubby.ErrNoSpace) {
						break
					}
					if left := free.Add(-valueBytes); err != nil || left < floor-overshootMax {
						t.Fatalf("Set = %v at %d bytes below MinFreeDisk, want ErrNoSpace", err, floor-left)
					}
					synctest.Wait()
				}
				if err := n.Delete(t.Context(), "/key"); err != nil {
					t.Errorf("Delete after the load: %v", err)
				}
			}, func(o *chubby.Options) {
				o.MaxLogBytes = 16 << 20
				o.Hooks.Free = func() (int64, error) { return free.Load(), nil }
			})
		})
	}
}

// A node with few writes checks its free space only once a second, however long its log is.
func TestQuietNodeChecksSpaceOncePerSecond(t *testing.T) {
	t.Parallel()
	var checks atomic.Int64
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		growLog(t, cell.Leader(), 3<<20)
		time.Sleep(2 * time.Second)
		checks.Store(0)
		for range 20 {
			mustSet(t, cell.Leader(), "/key", "x")
			time.Sleep(time.Second)
		}
		if got := checks.Load(); got < 19 || got > 21 {
			t.Errorf("%d checks in 20 s, want one each second", got)
		}
	}, calm, func(o *chubby.Options) {
		o.Hooks.Free = func() (int64, error) { checks.Add(1); return 1 << 40, nil }
	})
}
