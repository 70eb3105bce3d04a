package member

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/transport"
)

// A voter that is closed stays until other voters that are closed at the same moment, as in a deploy, have ended their sessions. A
// session ends through the log, and for that the cell needs its majority.
//
// If two voters leave, at least one knows of the other: each asks the other before it goes, and the question tells that it leaves. A
// voter that knows of nobody leaves alone, and goes at once. The majority can do without one voter.
//
// A node that cannot come back also has itself removed, since its vote would help nobody. If all voters leave, a nonvoter that stays (the
// heir) gets a vote and removes them. Without an heir no cell is left to remove them, and none is needed.

const (
	leaveMost  = 2 * time.Second       // from the start of Close: the longest wait for other voters
	removeMost = 5 * time.Second       // from the start of Close: the longest wait for its removal
	leavePause = 20 * time.Millisecond // between two questions to the others
)

// leaving is what a node knows of its own Close, and of other voters that are being closed.
type leaving struct {
	begun, done atomic.Bool // this node has begun, and has finished, to end its sessions
	since       time.Time   // when Close began; only Close uses it

	mu struct {
		sync.Mutex
		others map[raft.ServerID]time.Time // when a voter said last that it leaves
	}
}

// Leave calls end, which ends this node's sessions, and returns when the node may go. It reports whether a member stays that could lead.
func (n *Node) Leave(end func()) (stays bool) {
	ctx, cancel := context.WithTimeout(n.Life(), leaveMost)
	defer cancel()
	n.leaving.since = time.Now()
	n.leaving.begun.Store(true)
	end()
	n.leaving.done.Store(true)
	if n.raft.Load() == nil {
		return false // it is in no cell
	}
	voters := n.Voters()
	silent := make(map[raft.ServerID]bool)
	if !slices.Contains(voters, n.server) {
		if n.opts.Diskless {
			n.askOthers(ctx, silent) // so that no voter takes this node for an heir
		}
		return true // they need this one for nothing
	}
	for began := time.Now(); ; {
		s := n.askOthers(ctx, silent)
		switch {
		case s.stay > len(voters)/2: // they need this one for nothing
			return true
		case s.ending:
		case s.leave > 0 && s.sessions && time.Since(began) < n.opts.HeartbeatTimeout:
			// Give the others a moment: they may be about to be closed too.
		default:
			return s.stay > 0 || n.findHeir(n.Life()) != ""
		}
		if n.Pause(ctx, leavePause) != nil {
			return s.stay > 0 || n.findHeir(n.Life()) != ""
		}
	}
}

// RemoveSelf has the cell remove this node, after Leave. The cell refuses that if the others would be no majority. It gives up when no member
// stays that could do it.
func (n *Node) RemoveSelf() error {
	ctx, cancel := context.WithDeadline(n.Life(), n.leaving.since.Add(removeMost))
	defer cancel()
	n.TryGo(func() {
		defer cancel()
		for {
			pause := leavePause
			if !n.stays() {
				// The heir may have got its vote during the search, which asks only nonvoters.
				if n.findHeir(ctx) == "" && !n.stays() {
					return
				}
				pause = n.opts.HeartbeatTimeout / 2
			}
			if n.Pause(ctx, pause) != nil {
				return
			}
		}
	})
	for {
		_, err := n.AskLeader(ctx, &wire.MemberCall{Op: wire.MemberRemove, Server: string(n.server)})
		// A leader that could not hand over tries again: its successor may have been closed just then.
		if err == nil || !n.Leads() || n.Pause(ctx, leavePause) != nil {
			return err
		}
	}
}

// stays reports whether there is a voter beside this node that has not said that it leaves.
func (n *Node) stays() bool {
	voters := n.Voters()
	n.leaving.mu.Lock()
	defer n.leaving.mu.Unlock()
	return slices.ContainsFunc(voters, func(id raft.ServerID) bool { return id != n.server && n.leaving.mu.others[id].IsZero() })
}

// leaves reports whether a member has said lately that it leaves.
func (n *Node) leaves(id raft.ServerID) bool {
	if id == n.server {
		return n.leaving.begun.Load()
	}
	lately := leaveMost
	if n.opts.Diskless {
		lately = removeMost
	}
	n.leaving.mu.Lock()
	defer n.leaving.mu.Unlock()
	return time.Since(n.leaving.mu.others[id]) < lately
}

// noteLeaving notes that another member has said now that it leaves.
func (n *Node) noteLeaving(id raft.ServerID) {
	n.leaving.mu.Lock()
	defer n.leaving.mu.Unlock()
	if n.leaving.mu.others == nil {
		n.leaving.mu.others = make(map[raft.ServerID]time.Time)
	}
	maps.DeleteFunc(n.leaving.mu.others, func(_ raft.ServerID, said time.Time) bool { return time.Since(said) > time.Minute }) // gone
	n.leaving.mu.others[id] = time.Now()
}

// leaveAnswers sums up what the other members answered.
type leaveAnswers struct {
	stay, leave int  // voters
	sessions    bool // one that stays has some of its own
	ending      bool // one that leaves has not ended its sessions yet
}

// askOthers tells all members that this one leaves, and asks them whether they do. Those that do not answer are asked once.
func (n *Node) askOthers(ctx context.Context, silent map[raft.ServerID]bool) (s leaveAnswers) {
	ctx, cancel := context.WithTimeout(ctx, n.opts.HeartbeatTimeout)
	defer cancel()
	type answer struct {
		from   raft.Server
		stands wire.Farewell
		err    error
	}
	answers := make(chan answer)
	asked, voters := 0, len(n.Voters())
	if id, _ := witness.In(n.Servers(), n.server); id != "" {
		s.stay++
	}
	for _, m := range n.Configuration().Servers {
		if m.ID == n.server || silent[m.ID] {
			continue
		}
		asked++
		go func() {
			b, err := n.transport.Call(ctx, m.ID, wire.KindFarewell, nil)
			a := answer{from: m, err: err}
			if err == nil {
				a.stands, a.err = wire.ParseFarewell(b)
			}
			answers <- a
		}()
	}
	for range asked {
		a := <-answers
		votes := a.from.Suffrage == raft.Voter
		switch {
		case errors.Is(a.err, transport.ErrNoHandler): // an older release does not say
			a.stands = 0
		case a.err != nil:
			silent[a.from.ID] = true
			continue
		}
		leaves, has := a.stands&wire.FarewellLeaves != 0, a.stands&wire.FarewellSessions != 0
		s.ending = s.ending || leaves && has
		s.sessions = s.sessions || has
		if votes && !leaves {
			s.stay++
		}
		if leaves && n.opts.Diskless {
			n.noteLeaving(a.from.ID)
		}
		if s.stay > voters/2 {
			cancel() // one that is silent need not be waited for
		}
	}
	n.leaving.mu.Lock()
	defer n.leaving.mu.Unlock()
	for _, said := range n.leaving.mu.others {
		if time.Since(said) < leaveMost {
			s.leave++
		}
	}
	return s
}

// answerFarewell tells a voter that leaves how this node stands.
func (n *Node) answerFarewell(_ context.Context, from transport.PeerInfo, _ []byte) ([]byte, error) {
	n.noteLeaving(from.Server)
	var f wire.Farewell
	has := n.opts.Sessions()
	if n.leaving.begun.Load() {
		f |= wire.FarewellLeaves
		has = !n.leaving.done.Load() // they end here first
	}
	if has {
		f |= wire.FarewellSessions
	}
	return []byte{byte(f)}, nil
}
