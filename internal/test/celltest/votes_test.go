package celltest

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/internal/test/writeload"
)

func expectThree(o *chubby.Options) { o.Expect = 3 }

// hasVote reports whether node i is a voter in the latest Raft configuration that seenBy has.
func hasVote(seenBy *chubby.Node, i int) bool {
	return slices.ContainsFunc(seenBy.Status().Members, func(m chubby.Member) bool {
		return m.ID == fmt.Sprint("n", i) && m.Voter
	})
}

// awaitTrue waits until ok returns true. It polls every 2 ms, which is less than the message delay
// of the tests that must act before a message arrives.
func awaitTrue(t *testing.T, most time.Duration, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(most); !ok(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("after %v: want that %s", most, what)
		}
	}
}

// In a cell without disks, Raft voters that were briefly unreachable get their votes back from the
// replicas that were promoted to replace them.
func TestReconnectedVotersRegainVotesFromReplacements(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	writeload.IdleAndBusy(t, func(t *testing.T, load writeload.Load) {
		inBubble(t, 7, func(t *testing.T, cell *chubbytest.Cell) {
			cell.Leader()
			cell.Add()
			time.Sleep(time.Second)
			cell.Add()
			time.Sleep(12 * time.Second)
			cell.Partition([]int{0, 3})
			time.Sleep(6 * time.Second)
			if n := cell.Node(1); !hasVote(n, 7) || !hasVote(n, 8) {
				t.Fatalf("no substitutes vote: %+v", n.Status().Members)
			}
			// A promoted replica must be demoted again even if it has become the Raft leader.
			if err := cell.Node(1).TransferLeadership(within(t, time.Minute), "n8"); err != nil {
				t.Fatal(err)
			}
			cell.Heal()
			load.Start(t, cell)
			time.Sleep(25 * time.Second)
			wantMembers(t, "after the outage", cell.Node(1), []string{"n0", "n1", "n2", "n3", "n4", "n5", "n6"}, "n7", "n8")
		}, expectThree)
	})
}

// A cell elects a new Raft leader even if the old Raft leader crashed halfway through a membership
// change, leaving the nodes in disagreement about who votes.
func TestElectionSucceedsAfterPartialDemotion(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	// Only the follower that is being demoted or removed learns of the change. The other two
	// followers still count four voters, so they need that follower's vote for a quorum.
	check := func(t *testing.T, cell *chubbytest.Cell, leader int) {
		time.Sleep(time.Second)
		cell.Crash(leader)
		cell.Partition([]int{leader}) // Heal would deliver the change that is still in the network.
		if _, err := cell.Node((leader+2)%4).Set(within(t, 10*time.Second), "/a", nil); err != nil {
			t.Errorf("three of four voters run: %v", err)
		}
	}
	t.Run("removed, with disks", func(t *testing.T) {
		inBubble(t, 4, func(t *testing.T, cell *chubbytest.Cell) {
			cell.Delay(5*time.Millisecond, 5*time.Millisecond)
			node := cell.Leader()
			leader := cell.Index(node)
			removed := (leader + 1) % 4
			time.Sleep(time.Second)
			// The Raft leader starts a removal only while it reaches a quorum, so the partition comes
			// when the change is in the network. The result of the call does not matter.
			go node.RemoveMember(within(t, time.Second), fmt.Sprint("n", removed))
			awaitTrue(t, time.Second, "the removal starts", func() bool { return !hasVote(node, removed) })
			cell.Partition([]int{leader, removed})
			check(t, cell, leader)
		})
	})
	t.Run("demoted, without disks", func(t *testing.T) {
		inBubble(t, 4, func(t *testing.T, cell *chubbytest.Cell) {
			cell.Delay(5*time.Millisecond, 5*time.Millisecond)
			leader := cell.Index(cell.Leader())
			slow := (leader + 1) % 4
			awaitTrue(t, time.Minute, "all vote", func() bool { return hasVote(cell.Node(leader), 3) })
			time.Sleep(2 * time.Second)
			cell.Stall(slow)
			awaitTrue(t, time.Minute, "the vote is taken", func() bool { return !hasVote(cell.Node(leader), slow) })
			cell.Partition([]int{leader, slow})
			cell.Resume(slow)
			check(t, cell, leader)
		}, expectThree)
	})
}

// A joining node still becomes a Raft voter if a network partition keeps its first promotion from
// being committed.
func TestUncommittedPromotionIsRequestedAgain(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader, other, _ := roles(cell)
		cell.Delay(5*time.Millisecond, 5*time.Millisecond)
		joiner := cell.Add()
		awaitTrue(t, time.Minute, "the vote is given", func() bool { return hasVote(cell.Node(leader), joiner) })
		cell.Partition([]int{leader, joiner})
		soon, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if err := cell.Node(leader).AddVoter(soon, "n3", "n3:1"); err == nil {
			t.Error("AddVoter returns nil")
		}
		if !hasVote(cell.Node(joiner), joiner) || hasVote(cell.Node(other), joiner) {
			t.Fatal("the entry did not reach the new member alone")
		}
		if cell.Node(joiner).Status().Ready {
			t.Error("the new member is ready")
		}
		time.Sleep(5 * time.Second)
		cell.Heal()
		if err := cell.Node(joiner).WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		wantMembers(t, "when the new member is ready", cell.Node(other), []string{"n0", "n1", "n2", "n3"})
	})
}
