package member

import (
	"cmp"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/transport"
)

// blockedTimeout returns how long a leader stays in office while its heartbeats arrive and its
// entries do not. In this time a blocked stream is reopened several times.
func (n *Node) blockedTimeout() time.Duration { return max(10*time.Second, 5*n.transport.Silence()) }

// stepDownIfBlocked gives up leadership if the others get this node's heartbeats but not its
// entries, as over a tunnel that drops large packets. Nothing can be committed then, and nobody
// would elect another leader. The node stays if the others are not a quorum without it.
//
// With the default timeouts, the step-down takes 10 to 20 s. With longer ones, allow 30
// HeartbeatTimeouts plus one SessionLease. Allow 30 s more if a member has restarted or needs a
// snapshot. The node also steps down with a correct MTU, if its connections are reset every few
// seconds while the followers are too slow to store any entry.
func (n *Node) stepDownIfBlocked() {
	voters := n.Voters()
	receiving, others := 0, 0 // voters that take entries, with this node; voters that run, without it
	var blocked []string
	var unheard []raft.ServerID
	var dialErr error
	for _, id := range voters {
		if id == n.Server() {
			receiving++
			continue
		}
		if _, silent, ok := n.transport.Matched(id); !ok || silent > n.transport.Silence() {
			unheard = append(unheard, id)
			continue
		}
		others++
		if n.transport.Blocked(id) < n.blockedTimeout() {
			receiving++
		} else {
			blocked = append(blocked, transport.NodeID(id))
			dialErr = cmp.Or(dialErr, n.transport.DialError(id))
		}
	}
	if len(blocked) == 0 || 2*receiving > len(voters) {
		return
	}
	for _, id := range unheard {
		if n.transport.RunsUnreached(id) {
			others++
		}
	}
	if 2*others <= len(voters) {
		// A node that cannot dial cannot tell whether the unheard voters run. If its term has never
		// opened, it serves nobody, so it gives them time for one election.
		if dialErr != nil && len(voters) > 2 && n.proposer.route().term == nil {
			n.log.Warn("leadership given up", "cause", dialErr, "members", strings.Join(blocked, ","),
				"cure", "check the firewalls, and this node's free ports and file descriptors")
			n.transport.Rest(2 * n.transport.Silence())
		}
		return
	}
	n.log.Warn("leadership given up",
		"cause", "heartbeats arrive, and for "+n.blockedTimeout().String()+" nothing larger has",
		"members", strings.Join(blocked, ","),
		"cure", "check the MTU between the members, and firewalls that drop large packets")
	n.transport.Rest(n.blockedTimeout())
}

// checkShutOut starts stepDownIfReplaceable each time that a quorum has been shut out for half of
// blockedTimeout. That is usually soon enough for the followers to keep their sessions. It takes and
// returns the start of that wait, which is zero while no quorum is shut out.
func (n *Node) checkShutOut(since, now time.Time) time.Time {
	switch {
	case n.shutOutQuorum() == nil:
		return time.Time{}
	case !since.IsZero() && now.Sub(since) > n.blockedTimeout()/2:
		n.TryGo(n.stepDownIfReplaceable) // Its dials must not delay the heartbeats.
		return now
	}
	return cmp.Or(since, now)
}

// shutOutQuorum returns the voters that get this node's heartbeats but have no connection to it, or
// nil if they are no quorum. A follower always keeps such a connection, and serves no call without it.
func (n *Node) shutOutQuorum() (shutOut []raft.ServerID) {
	voters := n.Voters()
	for _, id := range voters {
		_, silent, ok := n.transport.Matched(id)
		if ok && silent < n.transport.Silence() && id != n.Server() && !witness.Is(id) && !n.transport.IsCalledBy(id) {
			shutOut = append(shutOut, id)
		}
	}
	if 2*len(shutOut) <= len(voters) {
		return nil
	}
	return shutOut
}

// stepDownIfReplaceable gives up leadership if a quorum can connect to each other but not to this
// node, as when a firewall closes its port. If they have the fault too, nobody could take over, and
// this node still serves its own process and its clients.
func (n *Node) stepDownIfReplaceable() {
	shutOut := n.shutOutQuorum()
	for _, from := range shutOut {
		for _, to := range shutOut {
			if from != to && !n.transport.CanConnect(n.Life(), from, to) {
				return
			}
		}
	}
	// The dials can take seconds, so check again that the quorum is still shut out.
	if shutOut != nil && !n.transport.CanConnect(n.Life(), shutOut[0], n.Server()) && n.shutOutQuorum() != nil {
		n.log.Warn("leadership given up", "cause", "the other members cannot connect to this node",
			"cure", "check this node's address and free file descriptors, and the firewall for its port")
		n.transport.Rest(n.blockedTimeout())
	}
}
