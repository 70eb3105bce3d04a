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

	"github.com/chubbygo/chubby/internal/transport"
	"github.com/chubbygo/chubby/internal/wire"
	"github.com/chubbygo/chubby/internal/witness"
)

// Members that are closed at the same moment, as by a deploy, need each other for a little longer: a session is ended by the log, and
// for that the cell needs its majority. So a voter whose own sessions have ended stays until those of the others have, too.
//
// Of two voters that leave, one knows of the other at least: each asks the other before it goes, and is asked by it in that. Who
// knows of nobody is alone, and goes at once. The majority can do without one.
//
// One that cannot come back also has itself removed, since its vote would help nobody any more. Once all voters leave there is no cell
// for that, and no need of it.

const (
	farewellMost  = 2 * time.Second       // from the beginning of a node's end to its leaving for the sake of others
	partMost      = 3 * time.Second       // from there to its end as a member
	farewellPause = 20 * time.Millisecond // between two looks at them
)

// farewell is what a node knows of its own end and of that of others.
type farewell struct {
	begun, done atomic.Bool // this node ends its sessions; it has
	since       time.Time   // when its end began; Close's

	mu struct {
		sync.Mutex
		others map[raft.ServerID]time.Time // when a voter said last that it leaves
	}
}

// Leave has end end the sessions of this node, and returns when it may go. It reports whether a voter stays that could lead.
func (n *Node) Leave(end func()) (stays bool) {
	ctx, cancel := context.WithTimeout(n.Life(), farewellMost)
	defer cancel()
	n.farewell.since = time.Now()
	n.farewell.begun.Store(true)
	end()
	n.farewell.done.Store(true)
	if n.raft.Load() == nil {
		return false // it is in no cell
	}
	voters := n.Voters()
	if !slices.Contains(voters, n.server) {
		return true // they need this one for nothing
	}
	silent := make(map[raft.ServerID]bool)
	for began := time.Now(); ; {
		s := n.askOthers(ctx, silent)
		switch {
		case s.stay > len(voters)/2: // they need this one for nothing
			return true
		case s.ending:
		case s.leave > 0 && s.sessions && time.Since(began) < n.opts.HeartbeatTimeout:
			// Who has not heard yet that all are to end hears of it now.
		default:
			return s.stay > 0
		}
		if n.Pause(ctx, farewellPause) != nil {
			return s.stay > 0
		}
	}
}

// Part has the cell remove this node, after Leave. The cell refuses that if the others would be no majority. It gives up when no voter
// stays that could do it.
func (n *Node) Part() error {
	ctx, cancel := context.WithDeadline(n.Life(), n.farewell.since.Add(partMost))
	defer cancel()
	n.Spawn(func() {
		for n.stays() && n.Pause(ctx, farewellPause) == nil {
		}
		cancel()
	})
	_, err := n.AskLeader(ctx, &wire.MemberCall{Op: wire.MemberRemove, Server: string(n.server)})
	return err
}

// stays reports whether there is a voter beside this node that has not said that it leaves.
func (n *Node) stays() bool {
	voters := n.Voters()
	n.farewell.mu.Lock()
	defer n.farewell.mu.Unlock()
	return slices.ContainsFunc(voters, func(id raft.ServerID) bool { return id != n.server && n.farewell.mu.others[id].IsZero() })
}

// leaves reports whether a voter has said lately that it leaves.
func (n *Node) leaves(id raft.ServerID) bool {
	n.farewell.mu.Lock()
	defer n.farewell.mu.Unlock()
	return time.Since(n.farewell.mu.others[id]) < farewellMost
}

// others is how the other members stand.
type others struct {
	stay, leave int  // voters
	sessions    bool // one that stays has some of its own
	ending      bool // one that leaves has not ended its sessions yet
}

// askOthers tells all members that this one leaves, and asks them whether they do. Those that do not answer are asked once.
func (n *Node) askOthers(ctx context.Context, silent map[raft.ServerID]bool) (s others) {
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
		if s.stay > voters/2 {
			cancel() // one that is silent need not be waited for
		}
	}
	n.farewell.mu.Lock()
	defer n.farewell.mu.Unlock()
	for _, said := range n.farewell.mu.others {
		if time.Since(said) < farewellMost {
			s.leave++
		}
	}
	return s
}

// answerFarewell tells a voter that leaves how this node stands.
func (n *Node) answerFarewell(_ context.Context, from transport.PeerInfo, _ []byte) ([]byte, error) {
	n.farewell.mu.Lock()
	if n.farewell.mu.others == nil {
		n.farewell.mu.others = make(map[raft.ServerID]time.Time)
	}
	maps.DeleteFunc(n.farewell.mu.others, func(_ raft.ServerID, said time.Time) bool { return time.Since(said) > time.Minute }) // gone
	n.farewell.mu.others[from.Server] = time.Now()
	n.farewell.mu.Unlock()
	var f wire.Farewell
	has := n.opts.Sessions()
	if n.farewell.begun.Load() {
		f |= wire.FarewellLeaves
		has = !n.farewell.done.Load() // they end here first
	}
	if has {
		f |= wire.FarewellSessions
	}
	return []byte{byte(f)}, nil
}
