package member

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/transport"
)

// An idle follower asks the Raft leader for its index only once in each idle interval, and an idle
// nonvoter also gets only one heartbeat in that time. This file decides when a node can afford
// that. In any doubt it returns to the full rate:
//
//   - While responses are slow, the requests measure them, and raft's timeouts follow the result.
//   - A session with a short lease has no time to notice a broken connection one interval later.
//   - Callers of FastGet see Age, and the error of a call that times out is explained by it.
//
// With the default timeouts, an idle nonvoter exchanges about 5 messages a second in all. Writes
// still reach it at once, but it needs up to 1.5 s to notice a lost connection. It stays ready for
// that long, and a route through a third member opens that much later. The Raft leader counts it as
// unreachable up to 1 s later than a voter. A lease is short below 10 s, or below 50 times
// HeartbeatTimeout. The settings for several regions have such leases, but their long timeout makes
// heartbeats rare anyway.
//
// Once a process or one of its node's remote clients has called FastGet, the node asks about seven
// times a second instead of once. That keeps Entry.Age below HeartbeatTimeout plus the round trips.
//
// The Raft leader checks its quorum in each HeartbeatTimeout even if it is idle. Those checks
// measure the outages that are given back to leases, and the time that a successor takes off them
// (argument.go in internal/node/leadership). With fewer checks, locks would be lost or move later.

// shortLeaseTimeouts is the length, in stream timeouts, below which a lease counts as short. A
// holder has two thirds of its lease to renew, and a route through a relay takes over four timeouts.
const shortLeaseTimeouts = 10

// idleState has the times, by Clock.Boot, that the idle rules need.
type idleState struct {
	shortLeaseUntil atomic.Int64 // all short leases that went through this node have ended by then
	skippedAt       atomic.Int64 // when this node last skipped a refresh of Age
}

func (n *Node) idleInterval() time.Duration { return transport.IdleInterval(n.opts.HeartbeatTimeout) }

// noteRenewal calls noteLease for the sessions of a KeepAlive.
func (n *Node) noteRenewal(sessions []uint64) {
	root := n.Root()
	if root == nil {
		return
	}
	for _, id := range sessions {
		if s, live := root.Session(id); live {
			n.noteLease(s.Lease)
		}
	}
}

// noteLease is called for each session that is opened or renewed through this node.
func (n *Node) noteLease(millis uint64) {
	lease := time.Duration(millis) * time.Millisecond
	if limit := shortLeaseTimeouts * n.transport.Silence(); lease < limit {
		if now := n.clock.Boot(); time.Duration(n.idle.shortLeaseUntil.Swap(int64(now+limit))) <= now {
			n.transport.ResumeHeartbeats()
		}
	}
}

// mayIdle reports whether responses are fast, and no short lease depends on this node.
func (n *Node) mayIdle() bool {
	return n.opts.Patience.Timeout() <= n.opts.HeartbeatTimeout && !n.HasShortLease()
}

// HasShortLease reports whether a session with a short lease is renewed through this node.
func (n *Node) HasShortLease() bool {
	return n.clock.Boot() < time.Duration(n.idle.shortLeaseUntil.Load())
}

func (n *Node) sinceSkippedRefresh() time.Duration {
	return n.clock.Boot() - time.Duration(n.idle.skippedAt.Load())
}

// needsFreshAge reports whether Age must be refreshed at the full rate.
func (n *Node) needsFreshAge() bool {
	heartbeat := n.opts.HeartbeatTimeout
	if n.opts.UsesFastGet.Load() || !n.mayIdle() || n.idleInterval() < 2*heartbeat {
		return true
	}
	return n.Calls().InFlight() > 0 || len(n.indexReader.asking) > 0 || n.freshness.lags() ||
		!n.Leads() && time.Since(n.transport.LeaderHeard()) > heartbeat/2
}

// AcceptsSlowHeartbeats reports whether one heartbeat in each idle interval is enough for this node.
// The detector must have lengthened raft's timeout first (followerTimeouts).
func (n *Node) AcceptsSlowHeartbeats() bool {
	r := n.raft.Load()
	return r != nil && r.ReloadableConfig().HeartbeatTimeout >= n.idleInterval()+n.opts.HeartbeatTimeout &&
		n.mayIdle() && n.isNonvoter() && !n.opts.Membership.WantsVote()
}

// followerTimeouts returns raft's timeouts for a node that does not lead. Raft on a nonvoter must
// outlast the pause between slow heartbeats. The detector knows when a heartbeat is really due.
func (n *Node) followerTimeouts() (heartbeat, election time.Duration) {
	heartbeat, election = n.timeouts()
	if n.isNonvoter() {
		heartbeat += n.idleInterval()
	} else if _, leader := n.raft.Load().LeaderWithID(); leader == "" {
		heartbeat = max(heartbeat, n.detector.emptyTerms.timeout(n.opts.HeartbeatTimeout))
	}
	return heartbeat, max(election, heartbeat)
}

func (n *Node) isNonvoter() bool {
	me, listed := leadership.FindServer(n.Servers(), n.Server())
	return listed && me.Suffrage == raft.Nonvoter
}
