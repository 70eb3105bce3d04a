package mirrors

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// In these tests a new replica reaches a cell that does not renew the head in that replica's store.
// TestCellThatRespondsIsNotReplaced has the cell with a relaxed Sync.

// The database's password has changed, so the running replicas have lost the store for good. A rolling restart
// stops an old replica only after a new one is ready. It ends, with one holder at a time.
func TestRollingRestartReplacesPausedCell(t *testing.T) {
	cases := []struct {
		size        int
		late, limit time.Duration
	}{{1, 0, 25}, {3, 0, 66}, {2, 0, 25}, {1, 120, 25}, {3, 120, 66}}
	if !slow.Enabled() {
		cases = cases[:1]
	}
	for _, tt := range cases {
		inBubble(t, fmt.Sprint(tt), func(t *testing.T) {
			g := startWithoutJoin(t, new(memmirror.Store), tt.size).fill()
			first := g.hold(0, 0, 0)
			for _, link := range g.links[:tt.size] {
				link.Down.Store(true)
			}
			time.Sleep(tt.late * time.Second)
			for i := range tt.size {
				if err := g.Node(g.Add()).WaitReady(g.within(tt.limit * time.Second)); err != nil {
					t.Fatal(err)
				}
				if first.Context().Err() == nil {
					t.Fatal("a second cell serves while the first has a holder")
				}
				g.Stop(i)
			}
			g.wantOneCell(time.Second)
			g.want("1", time.Second)
		})
	}
}

// Staging has production's secret and an older dump of its store. It begins no cell while production has paused.
func TestOlderDumpReplacesNoPausedCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		production, dump := startWithoutJoin(t, new(memmirror.Store), 1).fill(), new(memmirror.Store)
		dump.Restore(production.store.Values())
		time.Sleep(4 * time.Second)
		production.cutStore(true)
		staging := production.Node(production.Add(using(dump.NewLink())))
		time.Sleep(45 * time.Second)
		wantWaitOf(t, staging, "responds")
	})
}

// Only the nonvoter of a pair has renewed the head since a dump. That dump begins no cell when the pair has paused.
func TestOlderDumpReplacesNoPausedPair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		production, dump := startWithoutJoin(t, new(memmirror.Store), 2).fill(), new(memmirror.Store)
		production.links[production.Index(production.Leader())].Down.Store(true)
		time.Sleep(20 * time.Second)
		dump.Restore(production.store.Values())
		time.Sleep(10 * time.Second)
		production.cutStore(true)
		staging := production.Node(production.Add(using(dump.NewLink())))
		time.Sleep(45 * time.Second)
		wantWaitOf(t, staging, "responds")
	})
}

// A rollout brings the address of a copy of the store, while the cell still works with the original. The original
// has lost its head, and so its count of renewals. The new replica begins no second cell.
func TestCopyOfStoreReplacesNoWorkingCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, dump := startWithoutJoin(t, new(memmirror.Store), 1).fill(), new(memmirror.Store)
		time.Sleep(time.Minute)
		dump.Restore(g.store.Values())
		deleteHead(g.store)
		next := g.Node(g.Add(using(dump.NewLink())))
		time.Sleep(45 * time.Second)
		wantWaitOf(t, next, "responds")
	})
}
