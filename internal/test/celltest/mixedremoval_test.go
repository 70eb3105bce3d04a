package celltest

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A Raft leader with a disk removes a killed replica so soon that it survives a second kill 20 ms later.
func TestRemovalByLeaderWithDiskPrecedesNextKill(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	dir := t.TempDir()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		if err := cell.Leader().TransferLeadership(within(t, time.Minute), "n0"); err != nil {
			t.Fatal(err)
		}
		cell.Delay(time.Millisecond, time.Millisecond)
		// The replicas pass their trial, and both kills fall between two heartbeats.
		time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(9*time.Second + 5*time.Millisecond)))
		cell.Kill(1)
		time.Sleep(20 * time.Millisecond)
		cell.Kill(2)
		mustSet(t, cell.Node(0), "/a", "")
	}, expectThree, func(o *chubby.Options) {
		o.ReleaseOnCrash = true
		if o.ID == "n0" {
			o.Dir = dir
		}
	})
}
