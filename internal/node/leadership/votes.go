package leadership

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// In a cell without disks the leader decides which members vote. argument.go has the rules and
// their reasons, under "Votes without disks".

// demoteHeartbeats is for how many heartbeat time-outs a voter must be silent to lose its vote.
const demoteHeartbeats = 10

// memberView is what nextVote knows of one member.
type memberView struct {
	Liveness
	id        raft.ServerID
	voter     bool
	tried     bool // its process has passed the trial
	candidate bool // a nonvoter that wants a vote and keeps up
}

// voteChange gives a member a vote, or takes its vote. The zero value changes nothing.
type voteChange struct {
	server raft.ServerID
	vote   bool
}

func (v voteChange) String() string {
	if v.vote {
		return "the vote of " + transport.NodeID(v.server)
	}
	return "taking the vote of " + transport.NodeID(v.server) + ", which is silent"
}

// nextVote decides on the next change of votes. expect is Options.Expect, and silence is how long a
// voter must be silent to lose its vote.
func nextVote(members []memberView, expect int, silence time.Duration) voteChange {
	var voters, nodes, answering, tried int // nodes are the voters without the witness
	var silent, candidate memberView
	for _, m := range members {
		switch {
		case !m.voter:
			if m.candidate && (candidate.id == "" || m.tried && !candidate.tried) {
				candidate = m
			}
			continue
		case witness.Is(m.id):
			voters++
			continue
		case m.Answers:
			answering++
			if m.tried {
				tried++
			}
		case m.Lasts >= silence && m.Lasts > silent.Lasts:
			silent = m
		}
		voters++
		nodes++
	}
	// mayVote reports whether the candidate may join so many voters that are untried or silent.
	mayVote := func(doubtful int) bool {
		return candidate.id != "" && (candidate.tried || answering < expect || 2*(doubtful+1) < max(tried, expect))
	}
	even, room := voters%2 == 0, voters < rule.VotersMax
	switch {
	case room && mayVote(nodes-tried) && (answering == nodes || silent.id != "" && even):
		return voteChange{server: candidate.id, vote: true}
	case silent.id != "" && (even || mayVote(nodes-tried-1)):
		return voteChange{server: silent.id}
	}
	return voteChange{}
}

// nextVote is the next change of votes by what was seen last.
func (w *repairer) nextVote(conf raft.Configuration) voteChange {
	n, c := w.term.node, w.term.changer
	members := make([]memberView, len(conf.Servers))
	for i, s := range conf.Servers {
		known := c.roster.get(s.ID)
		m := memberView{Liveness: w.seen[s.ID], id: s.ID, voter: s.Suffrage == raft.Voter, tried: known.tried()}
		if s.ID == n.Server {
			m.tried = n.Trial() == 0
		}
		m.candidate = known.answered && known.wantsVote && known.steady >= steadyHeartbeats/2 && !n.Leaves(s.ID)
		members[i] = m
	}
	return nextVote(members, n.Expect, demoteHeartbeats*n.HeartbeatTimeout)
}

// moveVotes makes all changes of votes that are due. Each is decided again when its turn comes.
func (w *repairer) moveVotes() error {
	c := w.term.changer
	c.updateRoster()
	for {
		v := w.nextVote(w.term.node.configuration())
		if v == (voteChange{}) {
			return nil
		}
		err := c.change(w.term.ctx, v.String(), func(conf raft.Configuration) (offer, error) {
			if !w.look(0) {
				return nil, transport.ErrNotLeader
			}
			if w.nextVote(conf) != v {
				return nil, nil
			}
			if !v.vote {
				return demotionOf(v.server), nil
			}
			m, _ := FindServer(conf, v.server)
			return voteFor(m), nil
		})
		if err != nil || !w.look(0) {
			return err
		}
	}
}

// demotionOf takes a member's vote.
func demotionOf(server raft.ServerID) offer {
	return func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
		return r.DemoteVoter(server, 0, timeout)
	}
}

// noteVoteRequest answers a nonvoter that asks for its own vote. moveVotes gives the vote.
func (c *changer) noteVoteRequest(ctx context.Context, conf raft.Configuration, server raft.ServerID) (uint8, error) {
	c.roster.update(server, func(m *rosterEntry) { m.wantsVote = true })
	if err := roomToVote(conf); err != nil {
		return wire.MemberNonvoter, err // so that it asks less and less often
	}
	// While nothing is written, even a member whose disk hangs keeps up.
	if c.roster.get(server).hasDisk && !c.term.node.Log.Decide(ctx, &command.Command{Kind: command.KindBarrier}) {
		return wire.MemberNonvoter, transport.ErrNotLeader
	}
	return wire.MemberNonvoter, nil
}

// prepareToLose changes votes so that the cell outlives a member that is being closed.
func (c *changer) prepareToLose(ctx context.Context, leaver raft.ServerID) error {
	if leaver == c.term.node.Server {
		return c.promoteHeir(ctx)
	}
	if err := c.dropUnusableWitness(ctx, leaver); err != nil {
		return err
	}
	return c.keepMajorityWithout(ctx, leaver)
}

// dropUnusableWitness removes the witness before a voter leaves, if this leader has no register.
// The witness would count as a voter that never answers this leader.
func (c *changer) dropUnusableWitness(ctx context.Context, leaver raft.ServerID) error {
	n := c.term.node
	if id, _ := witness.In(n.configuration(), n.Server); id == "" || n.Witness != nil {
		return nil
	}
	return c.change(ctx, "removing the witness", func(conf raft.Configuration) (offer, error) {
		id, others := witness.In(conf, n.Server)
		if id == "" || !slices.Contains(others, leaver) {
			return nil, nil
		}
		return removalOf(id), nil
	})
}

// promoteHeir gives a nonvoter a vote if this leader is being closed and no voter stays. It does so
// even if the cell has all the voters that it may have, because the heir removes the others.
func (c *changer) promoteHeir(ctx context.Context) error {
	n := c.term.node
	voterStays := func() bool {
		next := c.term.successor(nil)
		return next.ID != "" && !n.Leaves(next.ID)
	}
	if voterStays() {
		return nil
	}
	heir := n.FindHeir(ctx)
	if heir == "" {
		return nil
	}
	// Offer starts nothing on a node that is being closed.
	return c.changeBy(ctx, n.TryGo, "the vote of the heir "+transport.NodeID(heir), func(conf raft.Configuration) (offer, error) {
		m, ok := FindServer(conf, heir)
		if !ok || m.Suffrage == raft.Voter || voterStays() {
			return nil, nil
		}
		return voteFor(m), nil
	})
}

// keepMajorityWithout prepares the removal of a voter that is being closed, and goes whether it is
// removed or not. It returns when a majority of the other voters has answered since the call. If
// they do not, silent voters lose their votes until the rest is a majority.
func (c *changer) keepMajorityWithout(ctx context.Context, leaver raft.ServerID) error {
	n := c.term.node
	began := time.Now()
	// obstacle gives a silent voter if the others are no majority, and else "".
	obstacle := func(conf raft.Configuration) raft.ServerID {
		if m, ok := FindServer(conf, leaver); !ok || m.Suffrage != raft.Voter {
			return ""
		}
		var silent []raft.ServerID
		others := 0
		for _, s := range conf.Servers {
			if s.ID == leaver || s.Suffrage != raft.Voter {
				continue
			}
			others++
			_, since, ok := n.Peers.Matched(s.ID)
			if s.ID != n.Server && !witness.Is(s.ID) && (!ok || since > time.Since(began)) {
				silent = append(silent, s.ID)
			}
		}
		if 2*len(silent) < others {
			return ""
		}
		return slices.Min(silent)
	}
	for obstacle(n.configuration()) != "" {
		if time.Since(began) < 2*n.HeartbeatTimeout {
			if err := n.Pause(ctx, pace.Retry); err != nil {
				return err
			}
			continue
		}
		what := fmt.Sprintf("taking the vote of a silent member, since %s leaves", transport.NodeID(leaver))
		err := c.change(ctx, what, func(conf raft.Configuration) (offer, error) {
			if silent := obstacle(conf); silent != "" {
				return demotionOf(silent), nil
			}
			return nil, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
