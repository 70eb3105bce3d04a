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

// demoteHeartbeats is how long a voter must be silent to lose its vote, in heartbeat timeouts.
const demoteHeartbeats = 10

// memberView is what nextVote knows of one member.
type memberView struct {
	Liveness
	id          raft.ServerID
	voter       bool
	passedTrial bool
	candidate   bool // the member is a nonvoter that wants a vote and keeps up with the log
}

// voteChange gives a member a vote, or takes its vote. The zero value changes nothing.
type voteChange struct {
	server  raft.ServerID
	promote bool
}

func (v voteChange) String() string {
	if v.promote {
		return "the vote of " + transport.NodeID(v.server)
	}
	return "taking the vote of " + transport.NodeID(v.server) + ", which is silent"
}

// nextVote decides on the next change of votes. expect is Options.Expect, and silence is how long a
// voter must be silent to lose its vote.
func nextVote(members []memberView, expect int, silence time.Duration) voteChange {
	var voters, nodes, answering, tried int // nodes counts the voters without the witness
	var silent, candidate memberView
	for _, m := range members {
		switch {
		case !m.voter:
			if m.candidate && (candidate.id == "" || m.passedTrial && !candidate.passedTrial) {
				candidate = m
			}
			continue
		case witness.Is(m.id):
			voters++
			continue
		case m.Answers:
			answering++
			if m.passedTrial {
				tried++
			}
		case m.Lasts >= silence && m.Lasts > silent.Lasts:
			silent = m
		}
		voters++
		nodes++
	}
	// mayVote reports whether the candidate may get a vote beside this many voters that are on
	// trial or silent.
	mayVote := func(doubtful int) bool {
		return candidate.id != "" && (candidate.passedTrial || answering < expect || 2*(doubtful+1) < max(tried, expect))
	}
	even, room := voters%2 == 0, voters < rule.VotersMax
	switch {
	case room && mayVote(nodes-tried) && (answering == nodes || silent.id != "" && even):
		return voteChange{server: candidate.id, promote: true}
	case silent.id != "" && (even || mayVote(nodes-tried-1)):
		return voteChange{server: silent.id}
	}
	return voteChange{}
}

// nextVote returns the next change of votes, based on the last recorded liveness.
func (w *repairer) nextVote(conf raft.Configuration) voteChange {
	n, c := w.term.node, w.term.changer
	members := make([]memberView, len(conf.Servers))
	for i, s := range conf.Servers {
		known := c.roster.get(s.ID)
		m := memberView{
			Liveness:    w.liveness[s.ID],
			id:          s.ID,
			voter:       s.Suffrage == raft.Voter,
			passedTrial: known.hasPassedTrial(),
		}
		if s.ID == n.Server {
			m.passedTrial = n.Trial() == 0
		}
		m.candidate = known.answered && known.wantsVote &&
			known.caughtUpCount >= catchUpChecks/2 && !n.Leaves(s.ID)
		members[i] = m
	}
	return nextVote(members, n.Expect, demoteHeartbeats*n.HeartbeatTimeout)
}

// moveVotes makes all changes of votes that are due. Each change is decided again when it gets the
// slot.
func (w *repairer) moveVotes() error {
	c := w.term.changer
	c.updateRoster()
	for {
		v := w.nextVote(w.term.node.latestConfiguration())
		if v == (voteChange{}) {
			return nil
		}
		err := c.changeConfig(w.term.ctx, v.String(), func(conf raft.Configuration) (configChange, error) {
			if !w.updateLiveness(0) {
				return nil, transport.ErrNotLeader
			}
			if w.nextVote(conf) != v {
				return nil, nil
			}
			if !v.promote {
				return demotionOf(v.server), nil
			}
			m, _ := FindServer(conf, v.server)
			return promotionOf(m), nil
		})
		if err != nil || !w.updateLiveness(0) {
			return err
		}
	}
}

// demotionOf returns the change that makes a voter a nonvoter.
func demotionOf(server raft.ServerID) configChange {
	return func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
		return r.DemoteVoter(server, 0, timeout)
	}
}

// noteVoteRequest answers a nonvoter that asks for its own vote. moveVotes gives the vote.
func (c *memberChanger) noteVoteRequest(
	ctx context.Context, conf raft.Configuration, server raft.ServerID,
) (uint8, error) {
	c.roster.update(server, func(m *rosterEntry) { m.wantsVote = true })
	if err := checkVoterLimit(conf); err != nil {
		return wire.MemberNonvoter, err // The error makes the nonvoter ask less and less often.
	}
	// Write an entry. While nothing is written, even a member with a hanging disk seems to keep up.
	if c.roster.get(server).hasDisk && !c.term.node.Log.Decide(ctx, &command.Command{Kind: command.KindBarrier}) {
		return wire.MemberNonvoter, transport.ErrNotLeader
	}
	return wire.MemberNonvoter, nil
}

// prepareForLeaver changes votes so that the cell survives the closing of the member leaver.
func (c *memberChanger) prepareForLeaver(ctx context.Context, leaver raft.ServerID) error {
	if leaver == c.term.node.Server {
		return c.promoteSuccessor(ctx)
	}
	if err := c.dropUnusableWitness(ctx, leaver); err != nil {
		return err
	}
	return c.keepMajorityWithout(ctx, leaver)
}

// dropUnusableWitness removes the witness before a voter leaves, if this leader has no register.
// The witness would count as a voter that never answers this leader.
func (c *memberChanger) dropUnusableWitness(ctx context.Context, leaver raft.ServerID) error {
	n := c.term.node
	if id, _ := witness.In(n.latestConfiguration(), n.Server); id == "" || n.Witness != nil {
		return nil
	}
	return c.changeConfig(ctx, "removing the witness", func(conf raft.Configuration) (configChange, error) {
		id, others := witness.In(conf, n.Server)
		if id == "" || !slices.Contains(others, leaver) {
			return nil, nil
		}
		return removalOf(id), nil
	})
}

// promoteSuccessor gives a nonvoter a vote if this leader is closing and all other voters are
// closing or silent. It does so even beyond the limit on voters, because the successor removes the
// others.
func (c *memberChanger) promoteSuccessor(ctx context.Context) error {
	n := c.term.node
	voterStays := func() bool {
		next := c.term.bestSuccessor(nil)
		return next.ID != "" && !n.Leaves(next.ID)
	}
	if voterStays() {
		return nil
	}
	successor := n.FindHeir(ctx)
	if successor == "" {
		return nil
	}
	// Use TryGo, because TryGoRaft starts nothing on a node that is closing.
	what := "the vote of the heir " + transport.NodeID(successor)
	return c.changeConfigWith(ctx, n.TryGo, what, func(conf raft.Configuration) (configChange, error) {
		m, ok := FindServer(conf, successor)
		if !ok || m.Suffrage == raft.Voter || voterStays() {
			return nil, nil
		}
		return promotionOf(m), nil
	})
}

// keepMajorityWithout prepares the removal of a closing voter, which will stop whether it is
// removed or not. It returns when a majority of the other voters has answered since the call. If no
// majority answers, it demotes silent voters until the rest is a majority.
func (c *memberChanger) keepMajorityWithout(ctx context.Context, leaver raft.ServerID) error {
	n := c.term.node
	began := time.Now()
	// voterToDemote returns a silent voter if the answering voters are no majority, and ""
	// otherwise.
	voterToDemote := func(conf raft.Configuration) raft.ServerID {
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
	for voterToDemote(n.latestConfiguration()) != "" {
		if time.Since(began) < 2*n.HeartbeatTimeout {
			if err := n.Pause(ctx, pace.Retry); err != nil {
				return err
			}
			continue
		}
		what := fmt.Sprintf("taking the vote of a silent member, since %s leaves", transport.NodeID(leaver))
		err := c.changeConfig(ctx, what, func(conf raft.Configuration) (configChange, error) {
			if silent := voterToDemote(conf); silent != "" {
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
