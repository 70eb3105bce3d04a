package celltest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// A volume is lost at the worst moment: two nodes have heard the founding list of a third and are about to sync it, when the third
// loses its disk. It comes back fresh, hears that the others are fresh, too, and makes another list. Whatever they do then, all
// three must get into one cell without anybody's help.
func TestVolumeLostWhileFounding(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, calm)
		cell.StallDisk(1)
		cell.StallDisk(2)
		time.Sleep(10 * time.Second)
		cell.Wipe(0, false)
		cell.Restart(0)
		time.Sleep(10 * time.Second)
		cell.Resume(1)
		cell.Resume(2)
		time.Sleep(5 * time.Minute)
		leader := cell.Leader().Status().ID
		for _, n := range cell.Nodes() {
			if s := n.Status(); !s.Ready || s.LeaderID != leader || len(s.Members) != 3 {
				t.Errorf("%s is not in the cell that %s leads: ready %v, leader %q, %d members", s.ID, leader, s.Ready, s.LeaderID, len(s.Members))
			}
		}
	})
}
