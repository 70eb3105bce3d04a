package celltest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

func hasVoters(want int) func(chubby.Status) bool {
	return func(s chubby.Status) bool {
		return len(slices.DeleteFunc(s.Members, func(m chubby.Member) bool { return !m.Voter })) == want
	}
}

// A cell that has just grown from two voting nodes to three survives the crash of any one node.
func TestPairGrowingToThreeSurvivesAnyCrash(t *testing.T) {
	t.Parallel()
	for _, lost := range []string{"leader", "follower", "new node", "leader, ahead of the follower"} {
		t.Run(lost, func(t *testing.T) {
			inPair(t, func(t *testing.T, p testPair) {
				third := p.Add()
				for !hasVoters(3)(p.Node(third).Status()) {
					time.Sleep(time.Millisecond)
				}
				victim, survivor := p.lead, p.other
				switch lost {
				case "follower":
					victim, survivor = p.other, third
				case "new node":
					victim = third
				case "leader, ahead of the follower":
					p.Cut(p.lead, p.other)
					// Put the Raft leader's log ahead of the follower's. The write does not have to commit.
					p.Node(p.lead).Set(within(t, time.Millisecond), "/ahead", nil)
				}
				p.Crash(victim)
				p.Heal()
				mustSet(t, p.Node(survivor), "/a", "1")
			})
		})
	}
}

// A cell of two nodes and an external third vote still accepts writes if the Raft leader crashes
// right after an operator has replaced the follower.
func TestPairSurvivesLeaderCrashDuringNodeSwap(t *testing.T) {
	t.Parallel()
	for _, pause := range []time.Duration{0, time.Second} {
		inPair(t, func(t *testing.T, p testPair) {
			third := p.Add()
			awaitReady(t, p.Node(third))
			time.Sleep(pause) // during a pause, the cell of three nodes revokes the witness's vote
			if err := p.Node(p.lead).RemoveMember(within(t, time.Minute), fmt.Sprint("n", p.other)); err != nil {
				t.Fatal(err)
			}
			p.Crash(p.lead)
			mustSet(t, p.Node(third), "/a", "1")
		})
	}
}

// A cell of two nodes and an external third vote survives a second crash once a spare node has
// automatically replaced the first crashed node.
func TestPairKeepsWitnessWhenSpareReplacesNode(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	// The witness must keep its vote through the replacement, or the spare could not continue alone.
	t.Parallel()
	for at := time.Duration(0); at < 200*time.Millisecond; at += 70 * time.Millisecond {
		inPair(t, func(t *testing.T, p testPair) {
			spare := p.Add(func(o *chubby.Options) { o.Nonvoter = true })
			time.Sleep(3*time.Second + at)
			p.Crash(p.other)
			awaitStatus(t, p.Node(p.lead), 10*time.Second, "the spare has replaced the dead node", func(s chubby.Status) bool {
				return len(s.Members) == 2 && s.Tolerated == 1
			})
			p.Crash(p.lead)
			mustSet(t, p.Node(spare), "/a", "1")
		}, func(o *chubby.Options) { o.AutoReplace = 2 * time.Second })
	}
}

// An operator can remove a two-node cell's witness (an external tie-breaking vote) by restarting
// each node without the Witness option.
func TestWitnessLosesVoteWhenNoNodeConfiguresIt(t *testing.T) {
	t.Parallel()
	dropped := false
	inPair(t, func(t *testing.T, p testPair) {
		dropped = true
		for _, i := range []int{p.other, p.lead} {
			p.Restart(i)
			awaitReady(t, p.Node(i))
		}
		awaitStatus(t, p.Node(0), 5*time.Second, "the witness has no vote", func(s chubby.Status) bool { return !s.Witness.Votes })
		// With a third node instead of the witness, the cell survives a crash again.
		awaitReady(t, p.Node(p.Add()))
		p.Crash(0)
		mustSet(t, p.Node(1), "/a", "1")
	}, func(o *chubby.Options) {
		if dropped {
			o.Witness = nil
		}
	})
}

// A third node added to a two-node cell reports ready only once the cell no longer depends on an
// external tie-breaker, such as S3, for its quorum.
func TestWitnessLosesVoteBeforeThirdNodeIsReady(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		// The third node has no Witness option, so the witness's vote cannot help that node.
		third := p.Node(p.Add(func(o *chubby.Options) { o.Witness = nil }))
		awaitStatus(t, third, time.Minute, "the third node is ready", func(s chubby.Status) bool {
			if s.Ready && s.Witness.Votes {
				t.Fatal("the third node is ready beside a witness that does not help it")
			}
			return s.Ready
		})
	})
}

// A third node that joins a two-node cell reports ready only once the cell can survive a crash of
// the Raft leader.
func TestThirdNodeIsUnreadyWhileLeaderRunsAlone(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		// After repeated partitions, the Raft leader waits for seconds before it records in the witness
		// that the other node is up to date.
		for range 4 {
			p.Partition([]int{p.other})
			time.Sleep(time.Second)
			p.Heal()
			time.Sleep(2 * time.Second)
		}
		third := p.Node(p.Add())
		awaitReady(t, third)
		p.Crash(p.Index(p.Leader()))
		mustSet(t, third, "/a", "1")
	})
}

// When a cell grows from two nodes to three, the third node reports ready only once the cell can
// survive a crash of the Raft leader.
func TestThirdNodeIsUnreadyWhileWitnessIsOutdated(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	// Because the store refuses writes, the witness cannot record that the follower has caught up
	// after the partition, and so would not vote for the follower.
	for at := time.Duration(0); at < 200*time.Millisecond; at += 70 * time.Millisecond {
		inPair(t, func(t *testing.T, p testPair) {
			p.Partition([]int{p.other})
			p.store.await(t, 1)
			p.store.setGate(func(_ context.Context, _ string, writes bool) error {
				if writes {
					return errors.New("refused")
				}
				return nil
			})
			p.Heal()
			time.Sleep(time.Second + at)
			third := p.Node(p.Add())
			awaitReady(t, third)
			p.Crash(p.Index(p.Leader()))
			p.store.setGate(nil)
			mustSet(t, third, "/a", "1")
		})
	}
}

// After both nodes of a diskless two-node cell crash and restart, the new cell that they form can
// reuse the old cell's external tie-breaker (the witness).
func TestNewDisklessCellTakesOverWitness(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		p.Crash(0)
		p.Crash(1)
		p.Restart(0)
		p.Restart(1)
		awaitReady(t, p.Node(1))
		p.Crash(0)
		mustSet(t, p.Node(1), "/a", "1")
	}, func(o *chubby.Options) {
		o.Peers, o.Join, o.Expect, o.Hooks.Disk = nil, []string{"n0:1", "n1:1"}, 2, nil
	})
}

// A two-node cell with an external tie-breaker is fault tolerant again within 6 s after a follower
// with a flaky connection is replaced.
func TestReplacementDoesNotInheritFlappingBackoff(t *testing.T) {
	t.Parallel()
	// After repeated partitions, the Raft leader waits longer before it relies on the follower
	// again. That backoff must not apply to the new process.
	inPair(t, func(t *testing.T, p testPair) {
		for range 4 {
			p.Partition([]int{p.other})
			p.store.await(t, 1)
			p.Heal()
			awaitTolerance(t, p.Node(p.lead), time.Minute)
		}
		p.Crash(p.other)
		p.store.await(t, 1)
		p.Restart(p.other)
		awaitTolerance(t, p.Node(p.lead), 6*time.Second)
	}, func(o *chubby.Options) {
		o.Peers, o.Join, o.Expect, o.Hooks.Disk = nil, []string{"n0:1", "n1:1"}, 2, nil
	})
}

// If the follower of a pair dies before it stores the third node's promotion, the Raft leader needs
// the witness to commit that promotion: it takes three of four votes.
func TestPairCommitsThirdNodesPromotionWithoutFollower(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		p.Delay(5*time.Millisecond, 5*time.Millisecond)
		leader := p.Node(p.lead)
		term := leader.Status().Term
		third := p.Add()
		awaitTrue(t, time.Minute, "the promotion starts", func() bool { return hasVote(leader, third) })
		p.Crash(p.other)
		mustSet(t, leader, "/a", "1")
		if now := leader.Status().Term; now != term {
			t.Errorf("the term went from %d to %d, want no election", term, now)
		}
	})
}
