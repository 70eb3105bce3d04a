package member

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// A Raft leader steps down when no quorum has responded for its lease. Safety does not depend on the
// length of that lease: writes need a quorum, reads and renewals have confirm rounds, and read leases
// have their own bound. The length only decides between two kinds of outage:
//
//   - With a spare voter, one lost packet costs no quorum, and the followers can elect a successor. So
//     the lease is short. A leader that stayed would accept writes whose outcome is then uncertain, and
//     a follower that still hears it would refuse its vote to the successor.
//   - Without a spare voter, the quorum depends on every packet, and the followers that respond are
//     too few to elect a successor. So the lease outlasts a retransmission. It is 500 ms with the
//     default timeouts, because raft limits it to the leader's own timeout (setLeaderTimeouts).
//
// A voter counts as gone only after two timeouts, so a leader that loses all followers at once has
// stepped down before its lease could grow. When a voter returns, raft may take one long lease to notice.

// retransmissionTime is how long Linux needs to send a lost packet again twice, without the round trips.
const retransmissionTime = 600 * time.Millisecond

// currentLeaderLease returns the lease that raft should have now.
func (n *Node) currentLeaderLease() time.Duration {
	patience, _ := n.timeouts()
	lease := leaderLease(patience)
	if !n.Leads() || n.hasSpareVoter(2*patience) {
		return lease
	}
	// The upper limit leaves time for an election before sessions expire (NewPatience).
	return min(lease+retransmissionTime, leaderLease(n.opts.Patience.Most()))
}

// hasSpareVoter reports whether more voters than a quorum have responded to this leader within limit.
// A witness is always a spare, because its responses to heartbeats do not cross the network.
func (n *Node) hasSpareVoter(limit time.Duration) bool {
	voters, responding := n.Voters(), 0
	if slices.ContainsFunc(voters, witness.Is) {
		return true
	}
	for _, id := range voters {
		if id == n.Server() || n.hasResponded(id, limit) {
			responding++
		}
	}
	quorum := len(voters)/2 + 1
	return responding > quorum
}

// hasResponded reports whether a voter has responded to this leader within limit. The start of the term
// counts as a response, so that a new leader does not take all its followers for gone.
func (n *Node) hasResponded(id raft.ServerID, limit time.Duration) bool {
	if _, silent, ok := n.transport.Matched(id); ok && silent < limit {
		return true
	}
	_, silentInTerm := n.transport.Progress(id)
	return silentInTerm < limit
}
