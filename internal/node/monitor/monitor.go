// Package monitor tells people what happens in a member's cell. It writes the log lines about leaders, silent members and expired
// sessions, and keeps the figures behind Status, Metrics and Overview. Nothing in the protocol depends on it.
//
//	leader, members, witness  who leads the cell; who is silent, came or went; whether the witness answers
//	sessions                  sessions that expired, and elections that were won
//	locks, revisions          who holds what, and for how long
//	history                   the events of the last hour
//	queue, raftlogger         the way of all log lines, raft's too, to the program's logger
//
// A [Monitor] is the [member.Listener] of its node. It handles each event at once, in the caller's goroutine, and waits for nothing:
// a log line only goes into the [Queue]. Silence causes no event, so [Monitor.Run] also looks at the member once a second.
package monitor

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/meter"
	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/transport"
)

// Config is what a Monitor needs. member.Config explains the fields.
type Config struct {
	leadership.Settings

	Clock   clock.Clock
	Logger  *slog.Logger // from NewLogger
	Witness *witness.Voter
	Missing func() error
}

// Monitor watches one member, and remembers nothing from before its start. Its methods are safe for concurrent use.
type Monitor struct {
	Began         time.Time
	CellHistory   History       // cell leaders and silent members
	LockHistory   History       // elections and expired sessions: apart, so that many of them push out nothing about the cell
	Writes        meter.Minutes // while the node led the cell
	LeaderChanges meter.Total   // without the first leader that the node saw
	Expired       meter.Total   // sessions whose lease ran out after the node had caught up with the cell
	Crashed       meter.Total   // the same for sessions whose process was proved to have ended
	Overloaded    meter.Total   // calls that were refused because of a queue, or a limit on what runs at once
	NoSpace       meter.Total   // calls that were refused because of a limit on what is stored

	c         Config
	log       *slog.Logger // without the limit of c.Logger, for lines that have a limit of their own
	node      *member.Node
	transport *transport.Transport
	leader    leaderState
	revisions revisionTimes
	surveys   surveys
	backup    atomic.Pointer[time.Time]
}

// checkEvery is the time between two looks at the member.
const checkEvery = time.Second

// New makes a Monitor. Connect must follow before the member runs.
func New(c Config) *Monitor {
	return &Monitor{
		Began: time.Now(), CellHistory: History{most: 64}, LockHistory: History{most: 192},
		c: c, log: notice.Unlimited(c.Logger), surveys: surveys{turn: make(chan struct{}, 1)},
	}
}

// Connect gives the Monitor the member that it watches, and that member's transport.
func (m *Monitor) Connect(n *member.Node, t *transport.Transport) { m.node, m.transport = n, t }

// Run looks at the running member until the node stops.
func (m *Monitor) Run() {
	began, members, witness := time.Now(), memberWatch{Monitor: m}, witnessWatch{Monitor: m}
	tick := time.NewTicker(pace.Together(checkEvery))
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			tick.Reset(pace.Together(checkEvery))
		case <-m.node.Life().Done():
			return
		}
		// A node that catches up reaches revisions late, and must not take them for new ones.
		if age, err := m.node.Age(); err == nil && age < currentAge {
			m.revisions.add(m.node.Root().Revision(), m.c.Clock.Boot())
		}
		m.checkLeader(began)
		members.check()
		witness.check()
	}
}

// Wrote counts writes; see member.Listener.
func (m *Monitor) Wrote(commands int, took time.Duration) { m.Writes.Add(commands, took) }

// Failed counts refused calls; see member.Listener.
func (m *Monitor) Failed(err error) {
	switch {
	case errors.Is(err, fault.ErrOverloaded):
		m.Overloaded.Add(1)
	case errors.Is(err, fault.ErrNoSpace):
		m.NoSpace.Add(1)
	}
}

// BackedUp notes that the node has just delivered a whole backup.
func (m *Monitor) BackedUp() {
	now := time.Now()
	m.backup.Store(&now)
}

// LastBackup returns when the node last delivered a whole backup, or zero.
func (m *Monitor) LastBackup() time.Time {
	if at := m.backup.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// round rounds a duration for a log line.
func round(d time.Duration) time.Duration {
	switch {
	case d < time.Second:
		return d.Round(time.Millisecond)
	case d < time.Minute:
		return d.Round(100 * time.Millisecond)
	}
	return d.Round(time.Second)
}
