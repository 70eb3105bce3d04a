package leadership

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/level"
	"github.com/chubbygo/chubby/internal/witness"
)

const (
	registerEvery = 10 * time.Second // between two looks at a register that is not needed
	flapWithin    = time.Minute      // a node that falls silent again so soon is trusted later each time
	trustMost     = 16 * time.Second // how long it must have answered then, at most
	lonelyFor     = time.Minute      // until a cell of one node gives its witness up
)

var errOtherAway = errors.New("a new witness needs both nodes")

// runWitness keeps the register up to date for this leader. If the other node falls silent, it writes that this node goes on alone. When
// the other is back, it writes that both have everything. It begins before the term's barrier is committed, which may need the witness.
//
// While both are there it sleeps between two heartbeats, and looks now and then whether the register is there.
func (t *Term) runWitness() {
	n, v := t.node, t.node.Witness
	limit := n.HeartbeatTimeout * 3 / 4
	looked := time.Now()         // when the register was asked last; whoever is alone in a new term has just had its answer
	var released, back time.Time // the last release, and since when the other answers
	var trust time.Duration      // for how long it must have answered until both are holders again
	for {
		id, others := witness.In(n.configuration(), n.Server)
		wait := limit
		switch alone := v.Alone(id, t.number); {
		case id == "" || len(others) > 1:
		case len(others) == 0:
			if !alone && !n.Stalled() {
				t.claim(id)
			}
		default:
			p, silent := n.Peers.Progress(others[0])
			switch {
			case silent < limit && back.IsZero():
				back = time.Now()
			case silent >= limit && !back.IsZero():
				back = time.Time{}
				if time.Since(released) < flapWithin {
					trust = min(max(2*trust, time.Second), trustMost)
				} else {
					trust = 0
				}
			}
			switch {
			case silent >= limit && n.Stalled():
			case silent >= limit && !alone:
				if t.claim(id) {
					looked = time.Now()
				} else {
					wait = limit / 10
				}
			case silent >= limit:
				wait = limit / 4
			case alone && time.Since(back) < trust:
			case alone && t.awaitOther(id, others[0]), !alone && (!v.Both(t.number) || time.Since(looked) > registerEvery) && v.Shared(id, t.number, p):
				t.release(id, others[0])
				looked, released = time.Now(), time.Now()
			case alone, !v.Both(t.number):
				wait = limit / 10 // it is catching up
			default:
				wait = limit - silent
			}
		}
		if id != "" && v.Alone(id, t.number) && time.Since(looked) > registerEvery {
			if err := v.Look(t.ctx, id); err != nil {
				n.Logger.Debug("the witness does not answer", "err", err)
			}
			looked = time.Now()
		}
		if n.Pause(t.ctx, max(wait, time.Millisecond)) != nil {
			return
		}
	}
}

// claim has the register say that this leader goes on alone.
func (t *Term) claim(id raft.ServerID) bool {
	ok, _, err := t.node.Witness.Claim(t.ctx, id, t.node.Server, t.number, true)
	if err != nil {
		t.node.Logger.Debug("alone, and the witness does not answer", "err", err)
	}
	return ok
}

// awaitOther reports whether the other node gets everything that the witness has acknowledged. If it is nearly there the witness
// acknowledges nothing more for a moment, and calls wait for the other node.
func (t *Term) awaitOther(id, other raft.ServerID) bool {
	n, v := t.node, t.node.Witness
	due := n.Raft.CommitIndex()
	if n.Pause(t.ctx, n.HeartbeatTimeout/4) != nil {
		return false
	}
	if p, _ := n.Peers.Progress(other); p.Own == 0 || p.Match < due {
		return false
	}
	v.Freeze(true)
	for end := time.Now().Add(n.HeartbeatTimeout); time.Now().Before(end); {
		if p, _ := n.Peers.Progress(other); v.Shared(id, t.number, p) {
			return true
		}
		if n.Pause(t.ctx, time.Millisecond) != nil {
			break
		}
	}
	v.Freeze(false)
	return false
}

// release has the register say that both have everything.
func (t *Term) release(id, other raft.ServerID) {
	holders := []raft.ServerID{min(t.node.Server, other), max(t.node.Server, other)}
	p, _ := t.node.Peers.Progress(other)
	if _, err := t.node.Witness.Release(t.ctx, id, t.number, holders, p); err != nil {
		t.node.Logger.Debug("the witness does not answer", "err", err)
	}
	t.node.Witness.Freeze(false) // if it is alone still, the other one may fall silent again
}

// keepWitness gives the register a vote while the cell has two voting nodes, and takes it away when there are more, or when its value
// was lost. It never leaves a cell with a witness that cannot help and two nodes that could do with a new one.
func (t *Term) keepWitness() {
	n, v := t.node, t.node.Witness
	if v == nil {
		return
	}
	var lonely time.Time
	for {
		if n.Root().Level() >= level.Witness {
			id, others := witness.In(n.configuration(), n.Server)
			if len(others) > 0 {
				lonely = time.Time{}
			} else if lonely.IsZero() {
				lonely = time.Now()
			}
			var err error
			switch {
			case id == "" && len(others) == 1:
				err = t.addWitness()
			case id != "" && (len(others) > 1 || len(others) == 0 && time.Since(lonely) > lonelyFor):
				err = t.removeWitness(id)
			case id != "" && len(others) == 1 && v.Lost():
				if _, silent := n.Peers.Progress(others[0]); silent < n.HeartbeatTimeout {
					err = t.removeWitness(id)
				}
			}
			if err != nil {
				n.Logger.Debug("the witness stays as it is", "err", err)
			}
		}
		if n.Pause(t.ctx, 5*n.HeartbeatTimeout) != nil {
			return
		}
	}
}

// addWitness makes a new witness of the register, and gives it a vote.
func (t *Term) addWitness() error {
	n := t.node
	return t.changer.change(t.ctx, "the witness", func(conf raft.Configuration) (offer, error) {
		id, others := witness.In(conf, n.Server)
		if id != "" || len(others) != 1 {
			return nil, nil
		}
		// If it answers in this term, no other leader has been elected, whose witness this would spoil.
		p, silent := n.Peers.Progress(others[0])
		if p.Own == 0 || silent > n.HeartbeatTimeout {
			return nil, errOtherAway
		}
		holders := append(others, n.Server)
		slices.Sort(holders)
		id, err := n.Witness.Found(t.ctx, fmt.Sprintf("%x", n.Peers.CellID()), t.number, holders)
		if err != nil {
			return nil, err
		}
		return voteFor(raft.Server{ID: id, Address: witness.Address}), nil
	})
}

// removeWitness takes the vote from the witness.
func (t *Term) removeWitness(id raft.ServerID) error {
	return t.changer.change(t.ctx, "removing the witness", func(conf raft.Configuration) (offer, error) {
		if now, _ := witness.In(conf, t.node.Server); now != id {
			return nil, nil
		}
		return removalOf(id), nil
	})
}

// nodes are the servers of the latest configuration, without the witness.
func (n *Node) nodes() []raft.Server { return witness.Nodes(n.configuration()).Servers }
