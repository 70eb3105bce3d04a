package poornet

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/internal/test/writeload"
)

// A Raft leader without a spare voter stays in office when a heartbeat or its response is lost.
func TestLostPacketCausesNoElection(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for members := 2; members <= 5; members++ {
		runCase(t, fmt.Sprint(members, " members"), func(t *testing.T) {
			cell := newCell(t, members)
			for i := members/2 + 1; i < members; i++ {
				cell.Stop(i)
			}
			term := cell.Node(0).Status().Term
			time.Sleep(time.Second)
			for _, host := range []string{"n0", "n1", "n0", "n1"} {
				cell.net.LoseNext(host)
				time.Sleep(6013 * time.Millisecond) // The timeouts shrink again, and the next loss has another phase.
			}
			if elections := cell.Node(0).Status().Term - term; elections > 0 {
				t.Errorf("got %d elections, want none", elections)
			}
		})
	}
}

// A Raft leader without a spare voter still steps down soon after it has lost its quorum.
func TestLeaderWithoutSpareVoterStepsDown(t *testing.T) {
	writeload.IdleAndBusy(t, func(t *testing.T, load writeload.Load) {
		synctest.Test(t, func(t *testing.T) {
			cell := newPlainCell(t, 2)
			load.Start(t, cell)
			cell.Partition([]int{0})
			time.Sleep(550 * time.Millisecond)
			wantCertainFailure(t, cell.Node(0))
		})
	})
}

// A Raft leader that is cut off steps down before its successor commits a write, also early in its term.
func TestLeaderStepsDownBeforeSuccessorWrites(t *testing.T) {
	writeload.IdleAndBusy(t, func(t *testing.T, load writeload.Load) {
		for _, inOffice := range []time.Duration{10 * time.Millisecond, time.Second} {
			runCase(t, fmt.Sprint("after ", inOffice), func(t *testing.T) {
				cell := newPlainCell(t, 3)
				load.Start(t, cell)
				must(t, cell.Node(0).TransferLeadership(t.Context(), "n2"))
				time.Sleep(inOffice)
				cell.Partition([]int{2})
				writeValues(t, cell.Node(1).Client, 1, 0)
				if cell.Node(2).Status().LeaderID == "n2" {
					t.Error("two nodes report that they are the Raft leader")
				}
				wantCertainFailure(t, cell.Node(2))
			})
		}
	})
}

// One of five members is down, and the Raft leader loses two more. The next election needs the follower
// that still hears the leader. A holder with a lease of 1 s works through that.
func TestLeaderFreesItsLastFollower(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for moment := range time.Duration(8) {
		offset := moment * 43 * time.Millisecond
		runCase(t, fmt.Sprint("after ", offset), func(t *testing.T) {
			cell := newPlainCell(t, 5)
			cell.Stop(1)
			session, err := cell.Node(4).NewSession(t.Context(), chubby.SessionOptions{Lease: time.Second})
			must(t, err)
			lock, err := session.Lock(t.Context(), "/job")
			must(t, err)
			work := lock.Context()
			time.Sleep(time.Second + offset)
			for _, i := range []int{3, 4} {
				cell.Cut(0, i)
				cell.Cut(i, 0)
			}
			time.Sleep(2 * time.Second)
			must(t, context.Cause(work))
		})
	}
}
