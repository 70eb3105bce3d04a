package leadership

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/votes"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// announceOf asks a Term whether server is a member, as that server would. d is the timeout.
func announceOf(term *Term, server raft.ServerID, d time.Duration) (*wire.MemberAnswer, error) {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return term.Serve(ctx, &wire.MemberCall{
		Op: wire.MemberAnnounce, Cell: term.node.Peers.CellID(), ID: transport.NodeID(server), Server: string(server),
	})
}

// A Raft leader without a quorum never tells a node that it was removed from the cell, because a
// newer leader may have just admitted that node.
func TestLeaderWithoutQuorumReportsNoNodeAsRemoved(t *testing.T) {
	inCell(t, 3, func(t *testing.T, _ *bench, lead *testNode) {
		l := lead.term.Load()
		if a, err := announceOf(l, "n9.gone", time.Minute); err != nil || a.State != wire.MemberRemoved {
			t.Fatalf("of a stranger, asked in good order: %+v, %v", a, err)
		}
		lead.partition(true)
		if a, err := announceOf(l, "n9.new", time.Minute); !errors.Is(err, transport.ErrNotLeader) {
			t.Errorf("a leader without a majority says %+v, %v", a, err)
		}
	})
}

// When a node asks whether it has been removed from the cell, the Raft leader does not say yes
// while any membership change is still uncommitted.
func TestRemovalIsReportedOnlyAfterItIsCommitted(t *testing.T) {
	// An uncommitted change may still be lost.
	inCell(t, 3, func(t *testing.T, _ *bench, lead *testNode) {
		l := lead.term.Load()
		if err := l.changer.acquireSlot(t.Context(), "a test"); err != nil {
			t.Fatal(err)
		}
		if a, err := announceOf(l, "n9.gone", time.Minute); err != nil || a.State != wire.MemberUnsettled {
			t.Errorf("while a change is under way: %+v, %v", a, err)
		}
		l.changer.releaseSlot()
		if a, err := announceOf(l, "n9.gone", time.Minute); err != nil || a.State != wire.MemberRemoved {
			t.Errorf("after it: %+v, %v", a, err)
		}
		if _, err := l.Serve(t.Context(), &wire.MemberCall{Op: wire.MemberAnnounce, Server: "n0.x"}); !errors.Is(err, fault.ErrWrongCell) {
			t.Errorf("of another cell: %v", err)
		}
	})
}

// The Raft leader checks the target's current disk space before a leadership transfer, and refuses
// a target whose disk is full.
func TestTransferChecksTargetsDiskSpace(t *testing.T) {
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		term, to := lead.term.Load(), b.nodes[0]
		if to == lead {
			to = b.nodes[1]
		}
		if err := term.confirmer.confirmLeadership(t.Context()); err != nil {
			t.Fatal(err)
		}
		to.room.Store(int32(wire.RoomLow))
		_, err := term.Serve(t.Context(), &wire.MemberCall{Op: wire.MemberTransfer, ID: string(lead.Server), Server: string(to.Server)})
		if !errors.Is(err, fault.ErrNoSpace) || !strings.Contains(err.Error(), transport.NodeID(to.Server)) {
			t.Errorf("to a full disk: %v", err)
		}
		if err := term.HandOver(t.Context(), to.Server, wire.RoomEnough); !errors.Is(err, fault.ErrNoSpace) {
			t.Errorf("from a full disk to another: %v", err)
		}
		to.room.Store(int32(wire.RoomEnough))
		if err := term.HandOver(t.Context(), to.Server, wire.RoomEnough); err != nil {
			t.Errorf("with room again: %v", err)
		}
		if next := b.lead(); next != to {
			t.Errorf("%s leads, not %s", next.Server, to.Server)
		}
	})
}

// A request to remove a node from the cell waits until an earlier membership change has finished.
func TestMembershipChangesRunOneAtATime(t *testing.T) {
	// If the wait times out, the request fails with a retryable error that names the earlier change.
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		term := lead.term.Load()
		gone := b.nodes[0]
		if gone == lead {
			gone = b.nodes[1]
		}
		if err := term.changer.acquireSlot(t.Context(), "a test"); err != nil {
			t.Fatal(err)
		}
		remove := func(d time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			_, err := term.Serve(ctx, &wire.MemberCall{Op: wire.MemberRemove, Server: string(gone.Server)})
			return err
		}
		for _, d := range []time.Duration{time.Second, time.Minute} {
			began := time.Now()
			err := remove(d)
			if !errors.Is(err, fault.ErrConflict) || !errors.Is(err, transport.ErrNotLeader) || !strings.Contains(err.Error(), "a test is under way") || errors.Is(err, fault.ErrUncertain) {
				t.Errorf("while another change is under way: %v", err)
			}
			if took := time.Since(began); took != min(d, lead.CallTimeout/2) {
				t.Errorf("it waited for %v of %v", took, d)
			}
		}
		time.AfterFunc(time.Second, term.changer.releaseSlot)
		if err := remove(time.Minute); err != nil {
			t.Errorf("in its turn: %v", err)
		}
		if _, ok := FindServer(lead.latestConfiguration(), gone.Server); ok {
			t.Error("it is still a member")
		}
	})
}

// When the Raft leader waits for a quorum to confirm that it still leads, a voter that is added
// during the wait counts towards that quorum.
func TestQuorumCheckCountsNewlyPromotedVoter(t *testing.T) {
	// Before it serves a read, the Raft leader waits for a quorum to confirm that it still leads.
	// One of two voters is dead when the leader starts waiting. Raft can still commit a third
	// voter's addition, because the new voter already counts for that log entry.
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		var others []*testNode
		for _, s := range b.nodes {
			if s != lead {
				others = append(others, s)
			}
		}
		dead, comes := others[0], others[1]
		if err := lead.Raft.DemoteVoter(comes.Server, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		dead.partition(true)
		confirmed := make(chan error, 1)
		go func() { confirmed <- lead.term.Load().confirmer.confirmLeadership(t.Context()) }()
		synctest.Wait()
		promotion := votes.Change{Do: votes.Promote, Server: comes.Server}
		if err := lead.term.Load().changer.commitChange(lead.latestConfiguration(), promotion); err != nil {
			t.Fatal(err)
		}
		select {
		case err := <-confirmed:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(time.Minute):
			t.Error("two of three voters answer, and a minute later the leader has not proved that it leads")
		}
	})
}
