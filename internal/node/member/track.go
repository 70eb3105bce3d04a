package member

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/leadership"
)

// track follows who leads the cell, and begins and ends this node's terms. It is the only goroutine that changes the
// proposer's route.
//
// raft's notifications only wake it; what it acts on is raft's state and term, so losing and regaining leadership
// between two looks is seen as another term.
func (n *Node) track() {
	var term *leadership.Term
	end := func() {
		if term != nil {
			term.End()
			n.term.Store(nil)
			term = nil
		}
	}
	cancelRoute := context.CancelFunc(func() {})
	var known raft.ServerID // who led last, as far as this node knows
	setRoute := func(r route) {
		cancelRoute()
		r.ctx, cancelRoute = context.WithCancel(n.Life())
		n.proposer.setRoute(r)
		leader := r.server
		if r.term != nil {
			leader = n.server
		}
		if running := n.raft.Load(); n.Life().Err() == nil { // a node that stops has not lost its leader
			// The term is read after the leader, so it is not older.
			n.opts.Listener.LeaderChanged(Leader{Server: leader, Self: leader == n.server, Term: running.CurrentTerm(), Heard: running.LastContact()})
		}
		if leader != "" && leader != known {
			if known != "" {
				n.watches.LeaderChanged()
			}
			known = leader
		}
	}
	defer func() {
		setRoute(route{})
		cancelRoute()
		end()
	}()
	begun := make(chan *leadership.Term, 1)
	var to raft.ServerID
	for {
		r := n.raft.Load()
		number := r.CurrentTerm()
		leading := r.State() == raft.Leader
		if term != nil && (!leading || term.Number() != number) {
			n.log.Debug("no longer cell leader", "term", term.Number())
			setRoute(route{})
			to = ""
			// By its number: raft may be sending in a newer term of this node already.
			n.transport.EndTerm(term.Number())
			end()
		}
		switch {
		case leading && term == nil:
			n.transport.LeaderTerm(number)
			setRoute(route{})
			to = ""
			term = leadership.New(n.termNode, number)
			n.term.Store(term)
			term.Begin(begun)
		case !leading:
			_, id := r.LeaderWithID()
			if id == "" {
				id = n.opts.LastLeader()
			}
			if id != to && id != n.server {
				to = id
				setRoute(route{server: id})
			}
		}
		select {
		case <-n.leaderNews:
		case t := <-begun:
			if t == term && t.Stands() {
				setRoute(route{term: t})
				n.log.Debug("cell leader is this node", "term", t.Number())
			}
		case <-n.Life().Done():
			return
		}
	}
}
