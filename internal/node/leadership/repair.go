package leadership

import (
	"maps"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/transport"
)

// Automatic repair, with Options.AutoReplace: the cell leader replaces voters that are gone by nonvoters that wait. It goes
// step by step, and nextRepair decides on each afresh, by the configuration and by what this leader has seen. Nothing else
// is remembered, so that a leader who finds the work half done goes on where it stands.

// Liveness is what a leader has seen of a member, in its own term.
type Liveness struct {
	Answers bool
	Lasts   time.Duration // for how long that has been so, while a majority answered
}

// repair is one step: a member gets a vote, or is removed. The zero value is none.
type repair struct {
	server raft.ServerID
	vote   bool
}

func (r repair) String() string {
	if r.vote {
		return "the vote of " + transport.NodeID(r.server) + " in the place of a dead member"
	}
	return "removing " + transport.NodeID(r.server) + ", which is dead"
}

// nextRepair decides on the next step. after is Options.AutoReplace: how long a voter must be silent to count as dead, and
// how long a nonvoter must answer to get a vote.
//
// An odd number of voters gets one more: it can lose as many as before, and while the dead one is a member it may still
// come back and help. An even number tolerates no more failures than the odd one below it. So there the dead one goes, also
// when nobody took its place.
//
// Diskless members never come back. So each that is dead goes, with or without a vote, and nextVote gives the votes.
func nextRepair(servers []raft.Server, seen map[raft.ServerID]Liveness, after time.Duration, diskless bool) repair {
	voters, alive := 0, 0
	var dead, spare raft.ServerID
	for _, s := range servers {
		m := seen[s.ID]
		voter := s.Suffrage == raft.Voter
		if voter {
			voters++
			if m.Answers {
				alive++
			}
		}
		switch {
		case m.Lasts < after || m.Answers == (voter || diskless):
		case !m.Answers && m.Lasts > seen[dead].Lasts:
			dead = s.ID
		case m.Answers && m.Lasts > seen[spare].Lasts:
			spare = s.ID
		}
	}
	switch {
	case dead == "" || alive <= voters/2:
		return repair{}
	case voters%2 == 0 || diskless:
		return repair{server: dead}
	case spare != "":
		return repair{server: spare, vote: true}
	}
	return repair{}
}

// repairer watches which members answer, and replaces dead ones, for one term. It belongs to one goroutine.
type repairer struct {
	term *Term
	seen map[raft.ServerID]Liveness
}

// look notes who has answered lately, passed after the last look, and reports whether it saw anything. When most voters are
// silent it is this node that was away or is cut off, and that says nothing of the others.
func (w *repairer) look(passed time.Duration) bool {
	n := w.term.node
	seen := make(map[raft.ServerID]Liveness)
	voters, alive := 0, 0
	for _, s := range n.configuration().Servers {
		_, silent, ok := n.Peers.Matched(s.ID)
		now := Liveness{Answers: s.ID == n.Server || ok && silent < 2*n.HeartbeatTimeout}
		if before, known := w.seen[s.ID]; known && before.Answers == now.Answers {
			now.Lasts = before.Lasts + passed
		}
		seen[s.ID] = now
		if s.Suffrage == raft.Voter {
			voters++
			if now.Answers {
				alive++
			}
		}
	}
	if alive <= voters/2 {
		return false
	}
	w.seen = seen
	w.term.changer.seen.Store(&seen)
	return true
}

// next is the next step by what was seen last.
func (w *repairer) next(c raft.Configuration) repair {
	return nextRepair(c.Servers, w.term.changer.claims.without(w.seen), w.term.node.AutoReplace, w.term.node.Diskless)
}

// repair looks after the members until the term ends. It counts time in looks: one that comes late, because this
// process stood still, counts no more than another.
func (t *Term) repair() {
	n := t.node
	every := n.HeartbeatTimeout
	w := &repairer{term: t}
	ticks := make(chan struct{}, 1)
	for {
		stop := n.Clock.AfterFunc(pace.Together(every), func() { ticks <- struct{}{} }) // cap 1, one timer at a time
		select {
		case <-ticks:
		case <-t.ctx.Done():
			stop()
			return
		}
		if !w.look(every) || n.AutoReplace == 0 {
			continue
		}
		if n.Diskless {
			if err := w.moveVotes(); err != nil {
				n.Logger.Debug("a vote is not moved yet", "err", err)
			}
		}
		if r := w.next(n.configuration()); r != (repair{}) {
			if err := w.mend(r); err != nil {
				n.Logger.Debug("a dead member is not replaced yet", "next", r.String(), "err", err)
			}
		}
	}
}

// mend takes one step, unless it is not the next one any more when its turn comes.
func (w *repairer) mend(r repair) error {
	c := w.term.changer
	if r.vote {
		steady, err := c.keepsUp(w.term.ctx, r.server)
		if err != nil {
			return err
		}
		if !steady {
			w.seen = maps.Clone(w.seen)
			w.seen[r.server] = Liveness{Answers: true} // it does not keep up; the next one may, and this one begins anew
			return nil
		}
	}
	return c.change(w.term.ctx, r.String(), func(conf raft.Configuration) (offer, error) {
		m, ok := FindServer(conf, r.server)
		switch {
		case !ok || !w.look(0) || w.next(conf) != r:
			return nil, nil
		case r.vote:
			return voteFor(m), nil
		}
		return removalOf(m.ID), nil
	})
}
