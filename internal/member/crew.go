package member

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/hour"
	"github.com/chubbygo/chubby/internal/leadership"
	"github.com/chubbygo/chubby/internal/notice"
	"github.com/chubbygo/chubby/internal/transport"
)

// crew is what story knows of the members. While this node leads, it tells who is silent, and who came, went or got a vote.
type crew struct {
	members map[string]raft.Server // by node ID, at the last look
	silent  map[raft.ServerID]*notice.State
	fresh   map[string]*claimant // by node ID: who wants the place of a member
}

// claimant is a node with a fresh disk and the ID of a member.
type claimant struct {
	since time.Time
	state notice.State
	seen  time.Time // when it was waiting last
	by    string    // it gets the place: the old disk is no member any more
}

// crewSilence is for how long a member is silent before that is worth a line. A process is started again in less.
const crewSilence = 2 * time.Second

// look compares the members with those of the last look. Every node looks, so that a new leader knows what was told.
func (c *crew) look(s *story) {
	n := s.node
	servers := n.Configuration().Servers
	term := n.term.Load()
	events := &n.hour.Cell
	if term == nil || !term.Stands() {
		for id := range c.silent { // the next leader sees for itself
			events.Ended(hour.Silent, transport.NodeID(id))
		}
		c.silent, c.fresh = nil, nil
		c.remember(servers)
		return
	}
	n.hour.Writes.Add(0, 0)
	now, tolerated := time.Now(), n.tolerated(term)
	if c.members != nil {
		c.changes(s, servers, tolerated)
	}
	c.remember(servers)
	if c.silent == nil {
		c.silent, c.fresh = make(map[raft.ServerID]*notice.State), make(map[string]*claimant)
	}
	c.waiting(s, now)
	there := make(map[raft.ServerID]bool, len(servers))
	for _, m := range servers {
		there[m.ID] = true
		if m.ID == n.server {
			continue
		}
		_, d := term.Contact(m.ID)
		state, id := c.silent[m.ID], transport.NodeID(m.ID)
		if state == nil {
			state = new(notice.State)
			c.silent[m.ID] = state
		}
		answers := d < max(crewSilence, n.transport.Silence())
		if answers {
			events.Ended(hour.Silent, id)
		} else {
			events.Lasts(hour.Event{Kind: hour.Silent, Who: id}, d)
		}
		switch {
		case answers:
			if state.Ends() {
				s.log.Info("member answers", "member", id, "tolerated", tolerated)
			}
		case state.Lasts(now, d):
			attrs := []any{"member", id, "since", round(d), "tolerated", tolerated}
			if err := n.transport.Trouble(m.ID); err != nil {
				attrs = append(attrs, "cause", err.Error())
			}
			if d >= time.Minute {
				attrs = append(attrs, "cure", "start it again, or if its disk is lost: chubby replace "+id)
			}
			s.log.Warn("member silent", attrs...)
		}
	}
	for id := range c.silent {
		if !there[id] {
			events.Ended(hour.Silent, transport.NodeID(id))
			delete(c.silent, id)
		}
	}
}

func (c *crew) remember(servers []raft.Server) {
	c.members = make(map[string]raft.Server, len(servers))
	for _, m := range servers {
		c.members[transport.NodeID(m.ID)] = m
	}
}

// changes tells what became of the members.
func (c *crew) changes(s *story, servers []raft.Server, tolerated int) {
	there := make(map[string]bool, len(servers))
	for _, m := range servers {
		id := transport.NodeID(m.ID)
		there[id] = true
		before, known := c.members[id]
		votes, voted := m.Suffrage == raft.Voter, before.Suffrage == raft.Voter
		switch {
		case !known && c.fresh[id] != nil && c.fresh[id].by != "": // its old disk went at an earlier look
			s.log.Info("member replaced", "member", id, "by", c.fresh[id].by)
			delete(c.fresh, id)
		case !known:
			s.log.Info("member taken in", "member", id, "addr", string(m.Address))
		case before.ID != m.ID:
			s.log.Info("member replaced", "member", id, "by", c.by(s, before.ID))
		case before.Address != m.Address:
			s.log.Info("member moved", "member", id, "addr", string(m.Address), "before", string(before.Address))
		}
		if votes && (!known || before.ID != m.ID || !voted) {
			s.log.Info("member votes", "member", id, "tolerated", tolerated)
		}
	}
	for id, m := range c.members {
		if f := c.fresh[id]; there[id] {
			continue
		} else if f != nil {
			f.by = c.by(s, m.ID)
		} else {
			s.log.Info("member removed", "member", id, "tolerated", tolerated)
		}
	}
}

// by tells who replaces a disk: the cell does by itself once that was silent for AutoReplace, and sooner only if somebody asks, or if
// there was none, and the member's process has been started again.
func (c *crew) by(s *story, old raft.ServerID) string {
	if after := s.node.opts.AutoReplace; after > 0 && c.silent[old] != nil && c.silent[old].For() >= after-2*storyLook {
		return "AutoReplace"
	}
	if s.node.opts.Fleeting {
		return "restart"
	}
	return "operator"
}

// waiting tells which fresh nodes want the place of a member, and what keeps them from it.
func (c *crew) waiting(s *story, now time.Time) {
	for _, f := range s.node.Fresh() {
		w := c.fresh[f.ID]
		if w == nil {
			w = &claimant{since: now}
			c.fresh[f.ID] = w
		}
		w.seen = now
		if w.by == "" && w.state.Lasts(now, now.Sub(w.since)) {
			s.log.Info("fresh node waits", "member", f.ID, "addr", f.Addr, "cause", f.Waits)
		}
	}
	for id, w := range c.fresh {
		if now.Sub(w.seen) > time.Minute { // it was given up, or another leader would know better
			delete(c.fresh, id)
		}
	}
}

// Tolerated is how many more voters may fall silent before the cell stands still, if this node leads it; else 0.
func (n *Node) Tolerated() int {
	if term := n.term.Load(); term != nil {
		return n.tolerated(term)
	}
	return 0
}

// tolerated is how many more voters may fall silent before the cell stands still, as the leader sees it.
func (n *Node) tolerated(term *leadership.Term) int {
	voters, answer := 0, 0
	for _, m := range n.servers().Servers {
		if m.Suffrage != raft.Voter {
			continue
		}
		voters++
		if m.ID == n.server {
			answer++
		} else if _, silent := term.Contact(m.ID); silent < n.transport.Silence() {
			answer++
		}
	}
	return max(answer-(voters/2+1), 0)
}
