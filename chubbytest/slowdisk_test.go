package chubbytest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A write of more than 10 s stops the node, as SlowDisk says, and the cell's cleanup does not fail the test for that.
func TestSlowDiskMayStopNode(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for write, stops := range map[time.Duration]bool{9900 * time.Millisecond: false, 12 * time.Second: true} {
		synctest.Test(t, func(t *testing.T) {
			cell := NewCell(t, 3, func(o *chubby.Options) { o.HeartbeatTimeout = time.Second })
			waitForAllNodes(t, cell)
			leader := cell.Leader()
			follower := (cell.Index(leader) + 1) % 3
			cell.SlowDisk(follower, write)
			if _, err := leader.Set(t.Context(), "/a", nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(15 * time.Second)
			cell.SlowDisk(follower, 0)
			if err := cell.Node(follower).Err(); (err != nil) != stops {
				t.Errorf("after a write of %v, the node has the error %v; want one: %t", write, err, stops)
			}
		})
	}
}
