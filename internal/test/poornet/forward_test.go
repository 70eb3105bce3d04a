package poornet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A member writes 40 values of 64 KiB at once, which the links carry in 9 s. The values delay the
// heartbeats, so a follower doubts its Raft leader now and then. It must not send all values again each time.
func TestLargeWritesFinishOnThinLinks(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const values = 40
	for _, c := range []struct {
		name      string
		writer    int
		thinAfter time.Duration
	}{
		{name: "follower", writer: 1},
		{name: "leader whose link collapses", writer: 0, thinAfter: 5 * time.Millisecond},
	} {
		runCase(t, c.name, func(t *testing.T) {
			cell := newCell(t, 3)
			thin := poorlink.Link{Rate: 5 * poorlink.Mbit, Queue: 400 * time.Millisecond}
			time.AfterFunc(c.thinAfter, func() { cell.setMemberLinks(thin) })
			synctest.Wait()
			began := time.Now()
			writes := startBurst(t, values, newWrite(cell.Node(c.writer).Client, 64<<10))
			if got := writes.wait(30 * time.Second); got != values {
				t.Errorf("%d writes have succeeded, want %d", got, values)
			}
			t.Log("took", time.Since(began))
		})
	}
}

// The Raft leader's process exits, and then its address stops responding, as when a pod is deleted. No
// quorum is left. A write that has never left the follower fails without ErrUncertain.
func TestUnsentWriteFailsWithCertainty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newPlainCell(t, 3)
		cell.Stop(2)
		time.Sleep(time.Second)
		cell.Kill(0)
		time.Sleep(lanRoundTrip)
		cell.Partition([]int{0})
		time.Sleep(30 * time.Millisecond)
		wantCertainFailure(t, cell.Node(1))
	})
}

// A follower is cut off during a write. Its Close does not wait for a Raft leader that it has given up.
func TestCloseDoesNotWaitForLostLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newPlainCell(t, 3, withHeartbeat(time.Second))
		cell.Partition([]int{1})
		startBurst(t, 1, newWrite(cell.Node(1).Client, 0))
		synctest.Wait()
		began := time.Now()
		cell.Stop(1)
		if took := time.Since(began); took > 2500*time.Millisecond {
			t.Errorf("Close took %v, want about 2 s", took)
		}
	})
}
