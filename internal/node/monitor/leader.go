package monitor

import (
	"cmp"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/transport"
)

// leaderState is what this node saw of the cell's leaders.
type leaderState struct {
	sync.Mutex
	last   member.Leader // the last leader, also after it was lost
	since  time.Time     // when last was seen first
	gap    time.Duration // how long the cell had no leader before last came, or came back
	lost   time.Time     // when last was heard last; zero while it leads
	logged member.Leader // the leader that the log named last
	budget notice.Budget // of the lines that name a leader
	silent notice.State
}

// sameLeader is false for a node that was elected again: calls had to wait for that election as well.
func sameLeader(a, b member.Leader) bool { return a.Server == b.Server && a.Term == b.Term }

// LeaderChanged counts, remembers and logs who leads the cell; see member.Listener.
func (m *Monitor) LeaderChanged(to member.Leader) {
	l, now := &m.leader, time.Now()
	l.Lock()
	defer l.Unlock()
	if to.Server == "" {
		m.leaderLost(to.Heard, now)
		return
	}
	l.gap = now.Sub(cmp.Or(l.lost, now))
	l.lost = time.Time{}
	if !sameLeader(to, l.last) { // else it was only out of sight
		if l.last.Server != "" {
			m.LeaderChanges.Add(1)
		}
		if m.CellHistory.room(Led) {
			m.CellHistory.add(Event{Kind: Led, Who: transport.NodeID(to.Server), Before: transport.NodeID(l.last.Server), Lasted: l.gap})
		}
		l.last, l.since = to, now
	}
	m.CellHistory.ended(Leaderless, "")
	if sameLeader(to, l.logged) && l.silent.Ends() {
		m.log.Info("cell leader answers", "leader", transport.NodeID(to.Server), "after", round(l.gap))
	}
	m.logLeader(now)
}

// leaderLost notes that no leader is known. Called with m.leader locked.
func (m *Monitor) leaderLost(heard, now time.Time) {
	l := &m.leader
	if l.last.Server == "" || !l.lost.IsZero() {
		return
	}
	l.lost = now
	if l.last.Self { // most of the others are silent; if that lasts, checkLeader logs it
		return
	}
	l.lost = cmp.Or(heard, now)
	// A leader that hands over was heard a moment ago: it sends four heartbeats in one timeout.
	if quiet := now.Sub(l.lost); quiet > m.c.HeartbeatTimeout/2 && l.silent.Lasts(now, quiet) {
		m.log.Warn("cell leader silent", "leader", transport.NodeID(l.last.Server), "since", round(quiet))
	}
}

// logLeader names a new leader in the log. If the budget is spent, checkLeader tries again. Called with m.leader locked.
func (m *Monitor) logLeader(now time.Time) {
	l := &m.leader
	if sameLeader(l.last, l.logged) || !l.budget.Take(now) {
		return
	}
	attrs := []any{"leader", transport.NodeID(l.last.Server)}
	if l.logged.Server != "" {
		attrs = append(attrs, "before", transport.NodeID(l.logged.Server))
	}
	attrs = append(attrs, "term", l.last.Term)
	if l.logged.Server != "" && l.gap >= time.Millisecond {
		attrs = append(attrs, "gap", round(l.gap))
	}
	m.log.Info("cell leader", attrs...)
	l.logged = l.last
	l.silent.Ends()
}

// checkLeader logs a leader that the log has not named yet, or that there is none. began is when raft began to run.
func (m *Monitor) checkLeader(began time.Time) {
	l, now := &m.leader, time.Now()
	l.Lock()
	since, before, due := now.Sub(cmp.Or(l.lost, began)), l.logged.Server, false
	switch {
	case l.last.Server != "" && l.lost.IsZero():
		m.logLeader(now)
	case since >= 2*checkEvery:
		if l.last.Server != "" {
			m.CellHistory.lasts(Event{Kind: Leaderless, Before: transport.NodeID(l.last.Server)}, since)
		}
		due = l.silent.Lasts(now, since)
	}
	l.Unlock()
	if !due {
		return
	}
	attrs := []any{"since", round(since)}
	if before != "" {
		attrs = append(attrs, "before", transport.NodeID(before))
	}
	cause := "most voters are silent, or this node does not reach them"
	if err := m.c.Missing(); err != nil {
		cause = err.Error()
	}
	m.log.Warn("no cell leader", append(attrs, "cause", cause)...)
}

// LeaderFor returns how long the last leader has led, as far as this node saw.
func (m *Monitor) LeaderFor() time.Duration {
	m.leader.Lock()
	defer m.leader.Unlock()
	now := time.Now()
	return now.Sub(cmp.Or(m.leader.since, now))
}
