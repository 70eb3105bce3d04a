package poornet

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// These tests fail if the requests of a catch-up become too large.

// A member has missed some small writes, and then large ones. It catches up over the Raft leader's thin
// uplink. That neither causes an election nor slows the reads of the other follower.
func TestCatchUpSparesOtherFollower(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, queue := range []time.Duration{400 * time.Millisecond, 2 * time.Second} {
		runCase(t, fmt.Sprint("queue of ", queue), func(t *testing.T) {
			cell := newCell(t, 3)
			cell.Stop(2)
			time.Sleep(time.Second)
			writeValues(t, cell.Node(0).Client, 300, 0)
			writeValues(t, cell.Node(0).Client, 100, 64<<10)
			cell.net.SetLink("n0", poorlink.Link{Rate: 5 * poorlink.Mbit, Queue: queue})
			term := cell.Node(1).Status().Term
			cell.Restart(2)
			var slowest time.Duration
			for range 100 {
				began := time.Now()
				_, err := cell.Node(1).Get(t.Context(), "/key")
				must(t, err)
				slowest = max(slowest, time.Since(began))
				time.Sleep(100 * time.Millisecond)
			}
			t.Log("the slowest read took", slowest)
			if elections := cell.Node(1).Status().Term - term; elections > 0 || slowest > 300*time.Millisecond {
				t.Errorf("got %d elections and a read of %v, want none and at most 300 ms", elections, slowest)
			}
		})
	}
}

// A distant member has missed large writes, and then small ones. It is ready soon after the 6.5 s in which
// the link carries them.
func TestCatchUpFillsLinkAfterLargeWrites(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.Stop(2)
		time.Sleep(time.Second)
		cell.net.SetRoundTrip("n0", "n1", 0)
		writeValues(t, cell.Node(0).Client, 150, 16<<10)
		writeValues(t, cell.Node(0).Client, 5000, 1000)
		cell.net.SetDefaultRoundTrip(140 * time.Millisecond)
		cell.net.SetLink("n0", poorlink.Link{Rate: 10 * poorlink.Mbit, Queue: 50 * time.Millisecond})
		cell.Restart(2)
		began := time.Now()
		must(t, cell.Node(2).WaitReady(within(t, 9*time.Second)))
		t.Log("took", time.Since(began))
	})
}

// The requests for a member whose disk takes 5 s leave in bursts. They must not grow until they fill the
// Raft leader's link, although the leader forgets a slow heartbeat between two bursts.
func TestVerySlowDiskCausesNoElection(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := newCell(t, 3)
		leader := cell.Node(0)
		term := leader.Status().Term
		cell.net.SetLink("n0", poorlink.Link{Rate: 10 * poorlink.Mbit, Queue: 400 * time.Millisecond})
		cell.SlowDisk(2, 5*time.Second)
		defer cell.SlowDisk(2, 0)
		for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			writeValues(t, leader.Client, 1, 1000)
		}
		if got := leader.Status().Term; got != term {
			t.Errorf("the Raft term is %d, want %d", got, term)
		}
	})
}
