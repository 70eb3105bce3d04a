package member

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// A closed head of the mirror lets the next cell begin at once, so the old cell must be over. That all voters have
// said that they leave does not show it: they can outlive the Raft leader as a quorum, and then commit its last
// entries, serve reads, and promote a successor. So only a cell's only voter closes the head (step 11 in
// mirror/argument.go), and this is why its cell is over:
//
//  1. The node has applied its whole log, so the configuration in which it is the only voter is committed. By
//     Raft's rules, no member is then elected, and no entry is committed, without this node.
//  2. Its Raft has ended, and it has no disk with which it could return. So its state is the cell's last one.
//  3. Each renewal of a session and each consistent read needs a confirm round, and each round needs this node.
//  4. The leases of reads outlast their round. Each rests on a promise of this node, which it outwaits. The
//     leases of remote caches are left to head/owner.go.
//
// No step asks anything of the other members, so the argument holds whichever release they run. A release that
// closes the head beside other voters needs their terms for that, which FarewellMessage no longer tells it.
//
// ShrinkToLeader only makes the rule apply when all voters leave. If it fails, the head stays open, and the next
// cell waits as after a crash.

// ShrinkToLeader is for a cell whose voters all leave. The Raft leader takes the votes of the other voters, one at
// a time. They wait for that, because each change needs a quorum. All give up if no vote has gone for leaveTimeout.
func (n *Node) ShrinkToLeader() {
	fewest, limit := math.MaxInt, time.Time{}
	for voters := n.Voters(); len(voters) > 1 && slices.Contains(voters, n.Server()); voters = n.Voters() {
		if len(voters) < fewest {
			fewest, limit = len(voters), time.Now().Add(leaveTimeout)
		}
		ctx, cancel := context.WithDeadline(n.Life(), limit)
		if term := n.proposer.route().term; term != nil && n.areOthersDone(voters) {
			_ = term.TakeOneVote(ctx) // The next turn tries again.
		}
		err := n.Pause(ctx, leavePause) // This also lets the last change reach the voter that waits for it.
		cancel()
		if err != nil {
			return
		}
	}
}

// areOthersDone reports whether all other voters have ended their sessions, and will never need their votes again.
// A voter with a disk needs its vote after its restart.
func (n *Node) areOthersDone(voters []raft.ServerID) bool {
	n.leaving.mu.Lock()
	defer n.leaving.mu.Unlock()
	return !slices.ContainsFunc(voters, func(id raft.ServerID) bool {
		return id != n.Server() && !witness.Is(id) && !n.leaving.mu.others[id].isDone
	})
}

// HasEndedAlone reports whether the cell has ended with this node, whose Raft must have ended. If so, it returns
// only when the last read lease is over, which takes at most about readlease.Max.
func (n *Node) HasEndedAlone() bool {
	isOnlyVoter := slices.Equal(n.Voters(), []raft.ServerID{n.Server()})
	hasAppliedLog := n.raft.Load().LastIndex() <= n.Root().Index()
	return isOnlyVoter && hasAppliedLog && n.readLease.Wait(context.Background()) == nil
}
