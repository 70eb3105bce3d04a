package celltest

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/writeload"
)

// inIdleAndBusyCell is inBubble for a test of a step-down or a handover, which must also pass under
// steady writes.
func inIdleAndBusyCell(t *testing.T, n int, f func(*testing.T, *chubbytest.Cell), opts ...func(*chubby.Options)) {
	t.Helper()
	writeload.IdleAndBusy(t, func(t *testing.T, load writeload.Load) {
		inBubble(t, n, func(t *testing.T, cell *chubbytest.Cell) {
			load.Start(t, cell)
			f(t, cell)
		}, opts...)
	})
}

// A Raft leader whose disk hangs steps down, so that the other members write before the disk responds.
func TestLeaderWithHangingDiskStepsDown(t *testing.T) {
	t.Parallel()
	inIdleAndBusyCell(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		old := cell.Index(cell.Leader())
		cell.SlowDisk(old, 9*time.Second)
		defer cell.SlowDisk(old, 0)
		if _, err := cell.Node(others(3, old)[0]).Set(within(t, 8*time.Second), "/a", nil); err != nil {
			t.Error(err)
		}
	})
}
