package leadership

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/audit"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/transport"
)

// Members that executed the same log have the same state, unless a machine computed or remembered something wrongly. The
// state machine therefore keeps a running hash, and the cell leader compares what the voters had at the same indexes:
//
//	Term.audit   once a second
//	  askMarks           every member: which hashes did you have, at the last few multiples of 1,000?
//	  audit.Judge        which of them does a majority of the voters have?
//	  askMarks           again, and with the question that answer
//	    Marks.Differ       each member by itself: is mine another one? Then it stops.

const (
	auditEvery = time.Second
	// auditPatience is how long voters may differ while those who could tell who is right do not answer. A node is started
	// again in less. After that a cell has two faults at once, and goes wrong rather than on.
	auditPatience = 10 * time.Second
)

// audit compares the members' states until the term ends.
func (t *Term) audit() {
	n := t.node
	tick := time.NewTicker(pace.Together(auditEvery))
	defer tick.Stop()
	var since time.Time // voters have differed without a majority; zero = they do not
	for {
		select {
		case <-tick.C:
			tick.Reset(pace.Together(auditEvery))
		case <-t.ctx.Done():
			return
		}
		said := t.askMarks(nil)
		// A deposed leader may know voters that are none any more, and must not count them.
		if t.confirmer.confirm(t.ctx) != nil {
			continue
		}
		found, open := audit.Judge(n.voters(), said, !since.IsZero() && time.Since(since) > auditPatience)
		switch {
		case !open:
			since = time.Time{}
		case since.IsZero():
			since = time.Now()
			n.Logger.Error("the states of voters differ, and too few answer to tell which is right", "patience", auditPatience)
		}
		t.askMarks(found)
		if err := n.Marks.Differ(found); err != nil {
			t.handOverToAgreeing(found, said)
			n.Fail(err)
			return
		}
	}
}

// askMarks tells every member what audit.Judge found, and asks for its marks. Who does not answer, or is of a release that does
// not know the question, is missing in the answer.
func (t *Term) askMarks(found []state.Mark) map[raft.ServerID][]state.Mark {
	n := t.node
	said := map[raft.ServerID][]state.Mark{n.Server: n.Marks.Newest()}
	question := state.AppendMarks(nil, found)
	ctx, cancel := context.WithTimeout(t.ctx, 2*n.HeartbeatTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, s := range n.nodes() {
		if s.ID == n.Server {
			continue
		}
		wg.Go(func() {
			b, err := n.Peers.Call(ctx, s.ID, wire.KindMarks, question)
			if err != nil {
				return
			}
			if list, err := state.ParseMarks(b); err == nil {
				mu.Lock()
				defer mu.Unlock()
				said[s.ID] = list
			}
		})
	}
	wg.Wait()
	return said
}

// handOverToAgreeing hands leadership to a voter that has what was found, if there is one. If it fails the cell elects a leader later.
func (t *Term) handOverToAgreeing(found []state.Mark, said map[raft.ServerID][]state.Mark) {
	to := t.successor(func(id raft.ServerID) bool {
		agreed, err := audit.Compare(said[id], found)
		return agreed > 0 && err == nil
	})
	if to.ID == "" {
		return
	}
	if err := t.HandOver(t.ctx, to.ID, wire.RoomNone); err != nil && t.ctx.Err() == nil {
		t.node.Logger.Warn("leadership of the cell was not handed over", "to", transport.NodeID(to.ID), "err", err)
	}
}
