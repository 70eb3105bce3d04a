package celltest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

func detectsCrashes(o *chubby.Options) { o.ReleaseOnCrash = true }

func fastNetwork(cell *chubbytest.Cell) { cell.Delay(100*time.Microsecond, 200*time.Microsecond) }

// moveRaftLeader makes node i the Raft leader.
func moveRaftLeader(t *testing.T, cell *chubbytest.Cell, i int) {
	t.Helper()
	ctx := within(t, 20*time.Second)
	for cell.Leader() != cell.Node(i) {
		if err := cell.Leader().TransferLeadership(ctx, cell.Node(i).Status().ID); ctx.Err() != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// awaitLifelines waits until two members would get the proof of n's crash.
func awaitLifelines(t *testing.T, n *chubby.Node) {
	t.Helper()
	awaitStatus(t, n, time.Minute, "it has two lifelines", func(chubby.Status) bool {
		return len(n.CrashStatus().Lifelines) == 2
	})
}

// timeFailover applies fault to the Raft leader. It returns the time until a write on another node
// has succeeded, and how many terms that took.
func timeFailover(t *testing.T, cell *chubbytest.Cell, fault func(i int)) (took time.Duration, terms uint64) {
	t.Helper()
	leader := cell.Leader()
	i, term := cell.Index(leader), leader.Status().Term
	writer := cell.Node((i + 1) % 3)
	began := time.Now()
	fault(i)
	mustSet(t, writer, "/a", "")
	return time.Since(began), writer.Status().Term - term
}

// The lock of a killed Raft leader moves without Raft's timeout, however often that node is killed.
// Both survivors still log that they have lost the Raft leader.
func TestProvenCrashOfRaftLeaderMovesLockAtOnce(t *testing.T) {
	t.Parallel()
	var logs journals
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		for round := range 4 {
			awaitReady(t, cell.Node(0))
			moveRaftLeader(t, cell, 0)
			awaitLifelines(t, cell.Node(0))
			path := fmt.Sprint("/job", round)
			mustLock(t, cell.Node(0).Client, path)
			took, terms := timeFailover(t, cell, func(i int) {
				cell.Kill(i)
				mustLock(t, cell.Node(1).Client, path)
			})
			if took > 50*time.Millisecond || terms != 1 {
				t.Errorf("round %d: the lock moved after %v and %d terms, want at most 50 ms and 1 term", round, took, terms)
			}
			cell.Restart(0)
		}
		for _, id := range []string{"n1", "n2"} {
			if log := strings.Join(logs.take(id), "\n"); !strings.Contains(log, `msg="cell leader silent"`) {
				t.Errorf("%s has not logged the loss of the Raft leader:\n%s", id, log)
			}
		}
	}, detectsCrashes, logs.options)
}

// reportCrash tells n that the Raft leader has crashed, as its lifeline and its control stream would.
func reportCrash(n, leader *chubby.Node) {
	memberOf(n).ReportBrokenStream(memberOf(leader).Server())
	memberOf(n).NoteCrashed(memberOf(leader).Server())
}

// timeFailoverWithTwoProofs is timeFailover on a network with a delay of 5 ms. Node 2 gets its proof of
// the Raft leader's crash first, and node 1 gets its proof after lead.
func timeFailoverWithTwoProofs(t *testing.T, cell *chubbytest.Cell, lead time.Duration) (took time.Duration, terms uint64) {
	moveRaftLeader(t, cell, 0)
	cell.Delay(5*time.Millisecond, 5*time.Millisecond)
	time.Sleep(4 * time.Second) // The followers measure the round trip once a second.
	old := cell.Node(0)
	return timeFailover(t, cell, func(i int) {
		cell.Partition([]int{i})
		reportCrash(cell.Node(2), old)
		time.Sleep(lead)
		reportCrash(cell.Node(1), old)
	})
}

// Two followers that have a proof need only one election, whichever of them gets its proof first.
func TestEarlyCandidatesDoNotSplitVotes(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for lead := time.Duration(0); lead <= 24*time.Millisecond; lead += 4 * time.Millisecond {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			took, terms := timeFailoverWithTwoProofs(t, cell, lead)
			if took > 190*time.Millisecond || terms != 1 {
				t.Errorf("proofs %v apart: a write took %v and %d terms, want at most 190 ms and 1 term", lead, took, terms)
			}
		}, withoutLog)
	}
}

// Seven voters need only one early election if a candidate gives up after most voters have supported it.
func TestSupportersFollowCandidateThatGivesUp(t *testing.T) {
	t.Parallel()
	// The second follower waits 11 ms longer than the first. So with the shorter lead its requests
	// arrive first but it gives up, and with the longer lead it has already won.
	for _, lead := range []time.Duration{13 * time.Millisecond, 18 * time.Millisecond} {
		inBubble(t, 7, func(t *testing.T, cell *chubbytest.Cell) {
			took, terms := timeFailoverWithTwoProofs(t, cell, lead)
			if took > 400*time.Millisecond || terms != 1 {
				t.Errorf("proofs %v apart: a write took %v and %d terms, want at most 400 ms and 1 term", lead, took, terms)
			}
		}, withoutLog, calm)
	}
}

// False proofs about every Raft leader cost at most one election for each voter, and no lock.
func TestFalseProofsCauseNoStreamOfElections(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		held := mustLock(t, cell.Leader().Client, "/job").Context()
		term := cell.Leader().Status().Term
		for range 120 {
			time.Sleep(500 * time.Millisecond)
			leader := cell.Leader()
			for _, i := range others(3, cell.Index(leader)) {
				reportCrash(cell.Node(i), leader)
			}
		}
		if got := cell.Leader().Status().Term - term; got < 1 || got > 3 || held.Err() != nil {
			t.Errorf("%d elections in a minute, want 1 to 3; the lock's context: %v", got, held.Err())
		}
	}, withoutLog)
}

// A member that is cut off when the Raft leader is killed still reads from its cache. So no write may
// be acknowledged until that member's read lease has ended.
func TestProvenCrashDoesNotEndReadLease(t *testing.T) {
	t.Parallel()
	inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		old := cell.Leader()
		i := cell.Index(old)
		reader, writer := cell.Node((i+1)%5), cell.Node((i+2)%5)
		time.Sleep(3 * time.Second) // A new Raft leader grants no read leases at first.
		mustSet(t, writer, "/k", "old")
		for range 100 {
			wantGet(t, reader, "/k", "old")
			time.Sleep(time.Millisecond)
		}
		cell.Partition([]int{(i + 1) % 5})
		cell.Kill(i)
		for j := 2; j < 5; j++ { // Only two random members have a lifeline.
			reportCrash(cell.Node((i+j)%5), old)
		}
		mustSet(t, writer, "/k", "new")
		if e, err := reader.Get(within(t, time.Second), "/k"); err == nil {
			t.Errorf("a member without a quorum read %q after the write of \"new\"", e.Data)
		}
	}, withoutLog, detectsCrashes, func(o *chubby.Options) { o.CacheBytes = 1 << 20 })
}

// A proof that arrives when the crashed node has restarted, and leads again, causes no election.
func TestLateProofKeepsRestartedRaftLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		i := cell.Index(cell.Leader())
		awaitLifelines(t, cell.Node(i))
		cell.Cut(i, (i+1)%3) // This follower gets the proof only after Heal.
		cell.Kill(i)
		cell.Restart(i)
		moveRaftLeader(t, cell, i)
		mustSet(t, cell.Node((i+1)%3), "/a", "") // It reaches the new process through a relay.
		term := cell.Leader().Status().Term
		cell.Heal()
		time.Sleep(10 * time.Second)
		if got := cell.Leader().Status().Term; got != term {
			t.Errorf("the term is %d, want %d", got, term)
		}
	}, withoutLog, detectsCrashes)
}

// A follower reaches a restarted member directly when the next Raft leader, its only relay, is lost.
func TestSecondFailoverSoonAfterRestartIsQuick(t *testing.T) {
	t.Parallel()
	for _, uptime := range []time.Duration{500 * time.Millisecond, 5 * time.Second} {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			fastNetwork(cell)
			moveRaftLeader(t, cell, 0)
			mustSet(t, cell.Node(0), "/a", "")
			timeFailover(t, cell, cell.Kill)
			cell.Restart(0)
			time.Sleep(uptime)
			if took, _ := timeFailover(t, cell, func(i int) { cell.Partition([]int{i}) }); took > 400*time.Millisecond {
				t.Errorf("%v after a restart, writes paused for %v, want at most 400 ms", uptime, took)
			}
		}, withoutLog)
	}
}

// A new cell elects its first Raft leader without waiting for Raft's timeout.
func TestNewCellElectsAtOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		began := time.Now()
		cell.Leader()
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("the first Raft leader came after %v, want at most 100 ms", took)
		}
	}, withoutLog)
}

// A node that has missed the first election does not depose the Raft leader when it starts.
func TestLateInitialMemberKeepsRaftLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		time.Sleep(time.Millisecond) // after the bootstrap, and before the first election
		cell.Crash(0)
		term := cell.Leader().Status().Term
		cell.Restart(0)
		awaitReady(t, cell.Node(0))
		time.Sleep(time.Second)
		if got := cell.Leader().Status().Term; got != term {
			t.Errorf("the term is %d, want %d", got, term)
		}
	}, withoutLog)
}
