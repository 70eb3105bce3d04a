package poornet

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// These tests fail if the Raft leader has too many entries in flight.

// newDistantCell returns a settled cell of three with the timeout for several regions, and flushes of 1 ms.
func newDistantCell(t *testing.T, roundTrip time.Duration, options ...func(*chubby.Options)) poorCell {
	t.Helper()
	cell := newCell(t, 3, slices.Insert(options, 0, withHeartbeat(time.Second))...)
	for i := range 3 {
		cell.SlowDisk(i, time.Millisecond)
	}
	cell.net.SetDefaultRoundTrip(roundTrip)
	time.Sleep(10 * time.Second) // The members forget the shorter round trip.
	writeValues(t, cell.Node(0).Client, 1, 0)
	return cell
}

// An import at full speed goes only a little beyond TotalBytes.
func TestImportStopsNearQuota(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		const limit, size, tolerance = 10 << 20, 32 << 10, 512 << 10
		cell := newDistantCell(t, 40*time.Millisecond, func(o *chubby.Options) { o.Limits.TotalBytes = limit })
		var keys atomic.Int64
		writes := startBurst(t, 500, func(ctx context.Context) error {
			_, err := cell.Node(0).Set(ctx, fmt.Sprint("/value", keys.Add(1)), make([]byte, size))
			return err
		})
		beyond := writes.wait(time.Minute)*size - limit
		t.Log("bytes beyond the limit:", beyond)
		if beyond < -tolerance || beyond > tolerance {
			t.Errorf("want the cell within %d bytes of its limit", tolerance)
		}
	})
}

// A Raft leader is cut off with all the entries in flight that it can have. It catches up, wherever the
// snapshot of the other members ends (hashicorp/raft 697).
func TestDeposedLeaderCatchesUpAfterImport(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, writes := range []int{8, 17, 19, 21, 26} {
		runCase(t, fmt.Sprint(writes, " writes"), func(t *testing.T) {
			cell := newDistantCell(t, 10*time.Millisecond, func(o *chubby.Options) { o.MaxLogBytes = 64 << 10 })
			imports := startLoad(t, 40, newWrite(cell.Node(0).Client, 128<<10))
			time.Sleep(35 * time.Millisecond)
			cell.net.SetLink("n0", poorlink.Link{Down: true})
			time.Sleep(5 * time.Second)
			imports.stop()
			writeValues(t, cell.Node(1).Client, writes, 8<<10)
			for _, n := range cell.Nodes()[1:] {
				must(t, n.Snapshot(t.Context()))
			}
			cell.net.SetLink("n0", poorlink.Link{})
			_, err := cell.Node(1).Set(t.Context(), "/last", nil)
			must(t, err)
			_, err = cell.Node(0).Get(within(t, 10*time.Second), "/last")
			must(t, err)
		})
	}
}

// An import saturates a link of 100 Mbit/s between regions. More values in flight would only wait in the
// link's queue, so the median Unlock still takes at most five round trips.
func TestUnlockIsQuickOnSaturatedLink(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 40 * time.Millisecond
		cell := newDistantCell(t, roundTrip)
		var locks []*chubby.Lock
		for i := range 11 {
			lock, err := cell.Node(1).Lock(t.Context(), fmt.Sprint("/job", i))
			must(t, err)
			locks = append(locks, lock)
		}
		cell.net.SetLink("n0", poorlink.Link{Rate: 100 * poorlink.Mbit, Queue: 400 * time.Millisecond})
		startLoad(t, 64, newWrite(cell.Node(0).Client, 64<<10))
		took := make([]time.Duration, len(locks))
		var unlocks sync.WaitGroup
		for i, lock := range locks {
			time.Sleep(137 * time.Millisecond)
			unlocks.Go(func() {
				began := time.Now()
				if err := lock.Unlock(t.Context()); err != nil {
					t.Error(err)
				}
				took[i] = time.Since(began)
			})
		}
		unlocks.Wait()
		slices.Sort(took)
		median := took[len(took)/2]
		t.Log("the median Unlock took", median)
		if median > 5*roundTrip {
			t.Errorf("want at most %v", 5*roundTrip)
		}
	})
}

// When the Raft leader's link collapses during an import, an Unlock waits for only a few values, and
// there is no election.
func TestUnlockIsQuickWhenLinkCollapses(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, c := range []struct {
		name                    string
		heartbeat, lease, limit time.Duration
		rate                    poorlink.Rate
	}{
		{"default timeouts", 200 * time.Millisecond, 12 * time.Second, 600 * time.Millisecond, 10 * poorlink.Mbit},
		{"timeouts for several regions", time.Second, 25 * time.Second, 4 * time.Second, 3 * poorlink.Mbit},
	} {
		runCase(t, c.name, func(t *testing.T) {
			cell := newDistantCell(t, 40*time.Millisecond, func(o *chubby.Options) {
				o.HeartbeatTimeout, o.SessionLease = c.heartbeat, c.lease
			})
			lock, err := cell.Node(1).Lock(t.Context(), "/job")
			must(t, err)
			term := cell.Node(1).Status().Term
			startLoad(t, 64, newWrite(cell.Node(0).Client, 64<<10))
			time.Sleep(500 * time.Millisecond)
			cell.net.SetLink("n0", poorlink.Link{Rate: c.rate, Queue: 400 * time.Millisecond})
			time.Sleep(50 * time.Millisecond)
			began := time.Now()
			must(t, lock.Unlock(t.Context()))
			t.Log("Unlock took", time.Since(began))
			wantAtMost(t, "Unlock", time.Since(began), c.limit)
			if got := cell.Node(1).Status().Term; got != term {
				t.Errorf("got the term %d, want still %d", got, term)
			}
		})
	}
}

// The entries that a dead member never acknowledges do not slow an import.
func TestDeadMemberDoesNotSlowImport(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := newDistantCell(t, 40*time.Millisecond)
		cell.net.SetLink("n2", poorlink.Link{Down: true})
		written := startLoad(t, 64, newWrite(cell.Node(0).Client, 64<<10)).wait(2 * time.Second)
		t.Log("values written in 2 s:", written)
		if written < 220 {
			t.Error("want at least 220")
		}
	})
}
