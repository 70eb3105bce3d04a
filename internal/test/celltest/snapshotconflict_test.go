package celltest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A deposed Raft leader catches up from a snapshot that ends among its uncommitted entries.
func TestDeposedLeaderCatchesUpFromSnapshotWithinItsLog(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 5, func(o *chubby.Options) { o.MaxLogBytes = 1 << 20 })
		first := cell.Leader()
		deposed := cell.Index(first)
		late := (deposed + 1) % 5
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		cell.Delay(5*time.Millisecond, 5*time.Millisecond)
		time.Sleep(5 * time.Second) // until the duties at the start of a term are done
		cell.Kill(late)
		for range 28 { // more than a log keeps behind a snapshot
			_, err := first.Set(ctx, "/a", make([]byte, 24<<10))
			check(err)
		}

		cell.Partition([]int{deposed})
		for range 4 {
			go first.Set(ctx, "/uncommitted", make([]byte, 200<<10))
			time.Sleep(20 * time.Millisecond)
		}
		cell.Kill(deposed)
		second := cell.Leader()
		_, err := second.Get(ctx, "/a")
		check(err)
		check(second.Snapshot(ctx))

		// The third leader has installed that snapshot, so it has no entries behind it.
		cell.Restart(late)
		third := cell.Node(late)
		_, err = third.Get(ctx, "/a")
		check(err)
		check(second.TransferLeadership(ctx, third.Status().ID))
		_, err = third.Set(ctx, "/a", nil)
		check(err)
		cell.Heal()
		cell.Restart(deposed)
		time.Sleep(3 * time.Second)

		cell.Kill((deposed + 2) % 5)
		cell.Kill((deposed + 3) % 5)
		ctx, cancel = context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		if _, err := third.Set(ctx, "/a", nil); err != nil {
			cell.Kill(deposed) // It would get one snapshot after the other.
			t.Fatalf("three of five voters run, but: %v", err)
		}
	})
}
