package member

import (
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/transport"
)

// sendHeartbeats has raft send its heartbeats to all followers at once, and together with this node's other periodic work.
//
// By itself raft sends one to each follower every 20 to 40 ms, with the default HeartbeatTimeout, each at a moment of its own. In a
// cell that has nothing to do, waking up for that was most of the leader's work. So while this node leads, raft's own timers are
// set to more than the interval, and only fire if this goroutine is late. The goroutine shortens the timeout, and raft
// reacts with a heartbeat to everybody. A follower hears four times in its HeartbeatTimeout from a leader that says nothing
// else; one that has entries to send is heard by them as well.
//
// The timeouts are raft's for elections too. So the configured ones are back before they are needed: when the route
// changes, which it does when this node leads no more, and while leadership is handed over.
func (n *Node) sendHeartbeats() {
	every := n.heartbeatInterval()
	timer := time.NewTimer(every)
	defer timer.Stop()
	var checked time.Time
	for {
		changed := n.proposer.route().changed
		var due <-chan time.Time
		if n.Leads() {
			n.setLeaderTimeouts(true)
			if now := time.Now(); now.Sub(checked) > time.Second {
				checked = now
				n.stepDownIfBlocked()
			}
			timer.Reset(pace.Together(every))
			due = timer.C
		} else {
			n.setLeaderTimeouts(false)
		}
		select {
		case <-due:
		case <-changed:
		case <-n.Life().Done():
			return
		}
	}
}

func (n *Node) heartbeatInterval() time.Duration { return n.opts.HeartbeatTimeout / 4 }

// setLeaderTimeouts sets raft's timeouts to those of a leader, and has it send heartbeats now; or to those that were configured.
func (n *Node) setLeaderTimeouts(on bool) {
	long := 10 * n.heartbeatInterval() // raft waits for a tenth of it, and up to twice that
	set := func(heartbeat time.Duration) {
		n.reloadRaft(func(c *raft.ReloadableConfig) {
			if on && !n.proposer.isPaused() {
				c.HeartbeatTimeout, c.ElectionTimeout = heartbeat, max(n.opts.ElectionTimeout, heartbeat)
			} else if c.HeartbeatTimeout > n.opts.HeartbeatTimeout {
				c.HeartbeatTimeout, c.ElectionTimeout = n.opts.HeartbeatTimeout, n.opts.ElectionTimeout
			}
		})
	}
	set(long + 1)
	set(long)
}

// blockedLimit is how long a leader stays whose heartbeats arrive while its entries do not. In this time a blocked stream is opened anew
// several times.
func (n *Node) blockedLimit() time.Duration { return max(10*time.Second, 5*n.transport.Silence()) }

// stepDownIfBlocked gives up leadership if the others get this node's heartbeats but not its entries, as over a tunnel that drops large
// packets. Nothing can be committed then, and nobody would elect another leader. The node stays if the others are no majority without it.
func (n *Node) stepDownIfBlocked() {
	voters := n.Voters()
	take, others := 0, 0 // those who take entries, this node too; those who run, without it
	var blocked []string
	var unheard []raft.ServerID
	for _, id := range voters {
		if id == n.server {
			take++
			continue
		}
		if _, silent, ok := n.transport.Matched(id); !ok || silent > n.transport.Silence() {
			unheard = append(unheard, id)
			continue
		}
		others++
		if n.transport.Blocked(id) < n.blockedLimit() {
			take++
		} else {
			blocked = append(blocked, transport.NodeID(id))
		}
	}
	if len(blocked) == 0 || 2*take > len(voters) {
		return
	}
	for _, id := range unheard {
		if n.transport.RunsUnreached(id) {
			others++
		}
	}
	if 2*others <= len(voters) {
		return
	}
	n.log.Warn("leadership given up", "cause", "heartbeats arrive, and for "+n.blockedLimit().String()+" nothing larger has",
		"members", strings.Join(blocked, ","), "cure", "check the MTU between the members, and firewalls that drop large packets")
	n.transport.Rest(n.blockedLimit())
}
