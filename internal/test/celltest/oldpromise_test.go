package celltest

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// failOverAfterRestarts restarts both followers of node 0. As soon as they follow it, it cuts node 0
// off and reports its crash. It returns how long writes have paused.
func failOverAfterRestarts(t *testing.T, cell *chubbytest.Cell) time.Duration {
	t.Helper()
	for i := 1; i < 3; i++ {
		cell.Kill(i)
		cell.Restart(i)
	}
	for i := 1; i < 3; i++ { // Readiness may come only after a read lease has ended.
		awaitStatus(t, cell.Node(i), time.Second, "it follows n0", func(s chubby.Status) bool { return s.LeaderID == "n0" })
	}
	time.Sleep(5 * time.Millisecond) // Several round trips, so node 0 has responded to all calls.
	took, _ := timeFailover(t, cell, func(int) {
		cell.Partition([]int{0})
		reportCrash(cell.Node(1), cell.Node(0))
		reportCrash(cell.Node(2), cell.Node(0))
	})
	return took
}

// In a cell without read leases, voters that have just restarted do not delay an early election.
func TestRestartedVotersElectAtOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		moveRaftLeader(t, cell, 0)
		mustSet(t, cell.Node(0), "/a", "old")
		if took := failOverAfterRestarts(t, cell); took > 50*time.Millisecond {
			t.Errorf("writes paused for %v, want at most 50 ms", took)
		}
	}, withoutLog)
}

// Restarted voters honor a read lease that they have forgotten, also if the Raft leader runs an older
// release, which cannot tell them about it.
func TestRestartedVotersKeepReadLease(t *testing.T) {
	t.Parallel()
	for _, older := range []bool{false, true} {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			fastNetwork(cell)
			moveRaftLeader(t, cell, 0)
			if older {
				hook.Part[*transport.Transport](cell.Node(0)).Handle(wire.KindNoReadLease, nil)
			}
			time.Sleep(3 * time.Second) // A new Raft leader grants no read leases at first.
			mustSet(t, cell.Node(0), "/a", "old")
			wantGet(t, cell.Node(0), "/a", "old")
			failOverAfterRestarts(t, cell)
			if e, err := cell.Node(0).Get(within(t, time.Second), "/a"); err == nil {
				t.Errorf("older release: %v: the former Raft leader read %q after the key was overwritten", older, e.Data)
			}
		}, withoutLog, func(o *chubby.Options) {
			if o.ID == "n0" {
				o.CacheBytes = 1 << 20
			}
		})
	}
}

// A Raft leader without a quorum cannot know the read leases of its successor.
func TestOnlyLeaderWithQuorumRulesOutReadLeases(t *testing.T) {
	t.Parallel()
	inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
		moveRaftLeader(t, cell, 0)
		mustSet(t, cell.Node(1), "/a", "")
		ask := func() error {
			from, to := hook.Part[*transport.Transport](cell.Node(1)), memberOf(cell.Node(0)).Server()
			_, err := from.Call(within(t, time.Second), to, wire.KindNoReadLease, nil)
			return err
		}
		if err := ask(); err != nil {
			t.Fatalf("with a quorum: %v", err)
		}
		cell.Partition([]int{0, 1})
		if ask() == nil {
			t.Error("a Raft leader without a quorum said that no read lease exists")
		}
	}, withoutLog)
}
