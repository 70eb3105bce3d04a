package celltest

import (
	"errors"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/hook"
)

// cellWithDisks returns a cell of three, and the disks with which its members start, by their IDs.
func cellWithDisks(t *testing.T) (*chubbytest.Cell, map[string]*hook.Disk) {
	disks := make(map[string]*hook.Disk)
	return chubbytest.NewCell(t, 3, func(o *chubby.Options) {
		if disks[o.ID] == nil {
			disks[o.ID] = new(hook.Disk)
		}
		o.Hooks.Disk = disks[o.ID]
	}), disks
}

// wantCorrupt waits until a node stops with an ErrCorrupt that has these words.
func wantCorrupt(t *testing.T, n *chubby.Node, words string) {
	t.Helper()
	select {
	case <-n.Done():
	case <-time.After(10 * time.Second):
		t.Fatal("the node goes on")
	}
	if err := n.Err(); !errors.Is(err, chubby.ErrCorrupt) || !strings.Contains(err.Error(), words) {
		t.Errorf("the node stopped with %v", err)
	}
}

// A member that was set back elects the third one, so the cell loses a grant. The former leader has
// executed the grant. It stops when it meets the new leader, and its holder stops with it.
func TestOverwrittenMemberStops(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		t.Run("snapshot="+strconv.FormatBool(snapshot), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell, disks := cellWithDisks(t)
				first := cell.Leader()
				a := cell.Index(first)
				b, c := (a+1)%3, (a+2)%3
				id := cell.Node(b).Status().ID
				mustSet(t, first, "/f", "old")
				wantGet(t, cell.Node(b), "/f", "old")
				wantGet(t, cell.Node(c), "/f", "old")
				copied := disks[id].Copy()
				cell.Crash(c)
				mustSet(t, first, "/f", "new")
				held := mustLock(t, first, "/l")
				if snapshot {
					if err := first.Snapshot(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
				cell.Crash(b)
				cell.Partition([]int{a})
				disks[id] = copied
				cell.Restart(b)
				cell.Restart(c)
				wantGet(t, cell.Node(c), "/f", "old")
				cell.Heal()
				wantCorrupt(t, first, "which this node has executed")
				if held.Context().Err() == nil {
					t.Error("the holder goes on")
				}
				delete(disks, first.Status().ID)
				cell.Wipe(a, false)
				cell.Restart(a) // the cell expects no node that has stopped by itself
				mustLock(t, cell.Node(c), "/l")
			})
		})
	}
}

// The leader knows what a member had acknowledged after it was without a majority, and also when
// somebody restores the same copy a second time.
func TestSetBackIsRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell, disks := cellWithDisks(t)
		leader := cell.Leader()
		b, c := (cell.Index(leader)+1)%3, (cell.Index(leader)+2)%3
		id := cell.Node(b).Status().ID
		mustSet(t, cell.Node(b), "/f", "old")
		copied := disks[id].Copy()
		cell.Crash(c)
		mustSet(t, leader, "/f", "new")
		cell.Crash(b)
		time.Sleep(3 * time.Second)
		if leader.Status().Role == chubby.RoleLeader {
			t.Fatal("the leader leads without a majority")
		}
		for range 2 {
			disks[id] = copied.Copy()
			cell.Restart(b)
			wantCorrupt(t, cell.Node(b), "set back to an older copy of itself")
			time.Sleep(5 * time.Second)
		}
		delete(disks, id)
		cell.Wipe(b, false)
		cell.Restart(b)
		cell.Restart(c)
		wantGet(t, cell.Node(c), "/f", "new")
	})
}
