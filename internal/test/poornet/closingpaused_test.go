package poornet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// newCellWithSessions returns a cell that has /key and whose members each hold a lock, and the numbers
// of its nodes with the Raft leader's first. Without a quorum, Close waits 2 s for the lock's session.
func newCellWithSessions(t *testing.T, voters int, option func(*chubby.Options)) (*chubbytest.Cell, []int) {
	t.Helper()
	cell := chubbytest.NewCell(t, voters, option)
	for _, n := range cell.Nodes() {
		must(t, n.WaitReady(within(t, time.Minute)))
		id := n.Status().ID
		_, err := n.Lock(within(t, time.Minute), "/lock-"+id)
		must(t, err)
	}
	writeValues(t, cell.Leader().Client, 1, 0)
	synctest.Wait()
	order, leader := make([]int, voters), cell.Index(cell.Leader())
	for i := range order {
		order[i] = (leader + i) % voters
		if role := cell.Node(i).Status().Role; role == chubby.RoleNonvoter {
			t.Fatalf("node %d is a %s, want a voter", i, role)
		}
	}
	return cell, order
}

// When three of six voters without disks are closed while the other three pause, the cell keeps its keys.
func TestClosingHalfOfVotersBesidePausedHalfKeepsCell(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell, order := newCellWithSessions(t, 6, withoutDisks)
		for _, i := range order[3:] {
			cell.Stall(i)
			time.AfterFunc(3*time.Second, func() { cell.Resume(i) })
		}
		closeNodes(cell, 0, order[:3]...)
		wantKey(t, cell.Node(order[3]))
	})
}

// Close gives up on voters that stay frozen, and does so early unless it needs three or more of them
// for its removal.
func TestClosingBesideFrozenVotersIsBounded(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const early = 4500 * time.Millisecond // The wait for paused voters would last 5 s.
	for name, c := range map[string]struct {
		closing, frozen int
		option          func(*chubby.Options)
		limit           time.Duration
	}{
		"half of the voters are frozen": {3, 3, withoutDisks, closeLimit},
		"a quorum is frozen":            {2, 3, withoutDisks, early},
		"only two voters are frozen":    {2, 2, withoutDisks, early},
		"the voters have disks":         {3, 3, withDisks, early},
	} {
		runCase(t, name, func(t *testing.T) {
			cell, order := newCellWithSessions(t, c.closing+c.frozen, c.option)
			for _, i := range order[c.closing:] {
				freeze(t, cell, i)
			}
			wantAtMost(t, "Close", closeNodes(cell, 0, order[:c.closing]...), c.limit)
		})
	}
}
