package member

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/pace"
)

// sendHeartbeats has raft send its heartbeats to all followers at once, and together with whatever else this node does again and again.
//
// By itself raft sends one to each follower every 20 to 40 ms, with the default HeartbeatTimeout, each at a moment of its own. In a
// cell that has nothing to do, waking up for that was most of the leader's work. So while this node leads, raft's own timers are
// set to more than a beat, and remain for the case that a beat is late; what makes it send is the end of a longer timeout, which
// raft answers by a heartbeat to everybody. A follower hears four times in its HeartbeatTimeout from a leader that says nothing
// else; one that has entries to send is heard by them as well.
//
// The timeouts are raft's for elections too. So the configured ones are back before they are needed: when the route
// changes, which it does when this node leads no more, and while leadership is handed over.
func (n *Node) sendHeartbeats() {
	every := n.heartbeatInterval()
	timer := time.NewTimer(every)
	defer timer.Stop()
	var heeded time.Time
	for {
		changed := n.proposer.route().changed
		var due <-chan time.Time
		if n.Leads() {
			n.setLeaderTimeouts(true)
			if now := time.Now(); now.Sub(heeded) > time.Second {
				heeded = now
				n.heed()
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
