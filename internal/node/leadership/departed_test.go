package leadership

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

func followersOf(b *bench, lead *testNode) []*testNode {
	return slices.DeleteFunc(slices.Clone(b.nodes), func(n *testNode) bool { return n == lead })
}

// When a voter is removed from the cell, the Raft leader drops its in-memory records of that voter,
// so that the records do not leak.
func TestRemovedMemberLeavesNoRecords(t *testing.T) {
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		term, followers := lead.term.Load(), followersOf(b, lead)
		gone, stays := followers[0].Server, followers[1].Server
		if err := term.confirmer.confirmLeadership(t.Context()); err != nil {
			t.Fatal(err)
		}
		number, _ := term.caches.memberNumber(gone)
		term.changer.requests.requestReplacement(gone)

		if _, err := term.Serve(t.Context(), &wire.MemberCall{Op: wire.MemberRemove, Server: string(gone)}); err != nil {
			t.Fatal(err)
		}
		if err := term.confirmer.confirmLeadership(t.Context()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := len(term.confirmer.mu.peers); got != 1 {
			t.Errorf("the confirmer asks %d voters, want 1", got)
		}
		if got := len(term.changer.requests.replaceRequests); got != 0 {
			t.Errorf("%d requests for a replacement, want none", got)
		}
		if got := len(term.caches.mu.members); got != 0 {
			t.Errorf("%d cache numbers, want none", got)
		}
		// The number that identified the removed voter's read cache must not be reused.
		if other, _ := term.caches.memberNumber(stays); other == number {
			t.Error("another member got the cache number of the removed member")
		}
	})
}

// A member that was demoted and then promoted again counts towards the quorum that confirms the
// Raft leader's leadership.
func TestQuorumCheckCountsVoterThatReturns(t *testing.T) {
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		term, followers := lead.term.Load(), followersOf(b, lead)
		returns, _ := FindServer(lead.latestConfiguration(), followers[0].Server)
		check := func() {
			t.Helper()
			if err := term.confirmer.confirmLeadership(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		check()
		if err := lead.Raft.DemoteVoter(returns.ID, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		check()
		if err := lead.Raft.AddVoter(returns.ID, returns.Address, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		followers[1].partition(true)
		check()
	})
}
