package celltest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// splitByRole returns the Raft leader and the other replicas.
func splitByRole(t *testing.T, all []replicaProcess) (leader replicaProcess, others []replicaProcess) {
	t.Helper()
	for _, p := range all {
		if p.Status().Role == chubby.RoleLeader {
			leader = p
		} else {
			others = append(others, p)
		}
	}
	if leader.Node == nil {
		t.Fatal("no replica leads the cell")
	}
	return leader, others
}

// The number of failures that the Raft leader says it can tolerate (Status.Tolerated) drops soon
// after a voter crashes, but not after a connection reset.
func TestToleratedDropsOnCrashButNotOnReset(t *testing.T) {
	const lag = 101 * time.Millisecond // just over half of the default HeartbeatTimeout
	for _, event := range []string{"crash", "crash and restart", "reset"} {
		t.Run(event, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, all := runReplicas(t, 3)
				leader, others := splitByRole(t, all)
				voter, want := others[0], 0
				if event == "reset" {
					s.net.Reset(leader.host, voter.host)
					want = 1
				} else {
					voter.crash()
					time.Sleep(lag)
				}
				if event == "crash and restart" {
					s.open(voter.id, voter.host)
				}
				for began := time.Now(); time.Since(began) < 300*time.Millisecond; time.Sleep(time.Millisecond) {
					if got := leader.Status().Tolerated; got != want {
						t.Fatalf("Tolerated is %d after %v, want %d", got, time.Since(began), want)
					}
				}
			})
		})
	}
}

// When a new Raft leader reports how many failures it can tolerate, it does not count on a voter
// that became unreachable before the election.
func TestNewRaftLeaderDoesNotCountUnreachableVoter(t *testing.T) {
	inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
		old := cell.Index(cell.Leader())
		rest := others(5, old)
		next := cell.Node(rest[0])
		cell.Partition([]int{rest[1]}, others(5, rest[1]))
		time.Sleep(time.Minute)
		if err := cell.Node(old).TransferLeadership(within(t, time.Minute), next.Status().ID); err != nil {
			t.Fatal(err)
		}
		// Wait only one HeartbeatTimeout. The new Raft leader would need five to find out by itself
		// that the voter is unreachable.
		time.Sleep(time.Second)
		if s := next.Status(); s.Role != chubby.RoleLeader || s.Tolerated != 1 {
			t.Errorf("the %s says that %d may fail, want the leader to say 1", s.Role, s.Tolerated)
		}
	}, calm)
}

// A two-node cell that survived a failure thanks to an external tie-breaker keeps its data when a
// new node with no tie-breaker replaces the survivor.
func TestDroppingWitnessKeepsDataWithReplicaDown(t *testing.T) {
	// This happens during a rolling update that removes the Witness option.
	synctest.Test(t, func(t *testing.T) {
		store := &register{takes: 5 * time.Millisecond}
		s, old := runReplicas(t, 2, func(o *chubby.Options) { o.Witness = store })
		leader, others := splitByRole(t, old)
		awaitTolerance(t, leader.Node, time.Minute)
		s.lose(others[0])

		s.options = nil
		updated := s.start(1)[0]
		s.awaitReady(20*time.Second, updated)
		if !leader.Status().Witness.Votes {
			t.Fatal("the witness has lost its vote before the old replica is closed")
		}
		closeReplicas(leader)

		mustSet(t, updated.Node, "/later", "yes")
		if e, err := updated.Get(within(t, time.Second), "/kept"); err != nil || string(e.Data) != "yes" {
			t.Fatalf("/kept is %q, %v; want yes", e.Data, err)
		}
	})
}
