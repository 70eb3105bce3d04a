package leadership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/transport"
)

// The witness has a vote while the cell has two voting nodes. Raft changes one voter at a time, so a
// cell passes through three nodes and a witness in both directions:
//
//	A B W  ->  A B C W  ->  A B C      a third node gets its vote
//	A B C  ->  A B C W  ->  A C W      a node is removed
//
// Each of these configurations outlives the loss of one node. Two nodes without a witness would not.

// lonelyFor is how long a cell of one node keeps its witness.
const lonelyFor = time.Minute

var errOtherAway = errors.New("a new witness needs both nodes")

// witnessSeat is what a leader knows about the witness's place among the voters.
type witnessSeat struct {
	// reserved counts removals of a third node that are under way. The witness stays for them.
	reserved atomic.Int32
	// served is the register's view when the other node said that the witness serves it; nil = it did not.
	served atomic.Pointer[witness.View]
}

// WitnessHelps reports whether the witness would let either node go on without the other one.
func (t *Term) WitnessHelps() bool {
	view, ok := t.bothHold()
	served := t.seat.served.Load()
	// After a time alone the other node may be a new process, so what it said before does not count.
	return ok && view.Err == nil && served != nil && served.Witness == view.Witness && served.Since.Equal(view.Since)
}

// bothHold reports whether the cell has two voting nodes and a witness whose register names both.
func (t *Term) bothHold() (witness.View, bool) {
	n, v := t.node, t.node.Witness
	id, others := witness.In(n.configuration(), n.Server)
	if v == nil || id == "" || len(others) != 1 {
		return witness.View{}, false
	}
	return v.View(), v.Both(id, t.number, witness.Pair(n.Server, others[0]))
}

// WitnessReport returns the flags of a report that only the leader knows.
func (t *Term) WitnessReport() wire.WitnessReport {
	if _, both := t.bothHold(); both {
		return wire.WitnessBoth
	}
	id, _ := witness.In(t.node.configuration(), t.node.Server)
	if v := t.node.Witness; v != nil && v.Alone(id, t.number) {
		return wire.WitnessAlone
	}
	return 0
}

// AskWitnessReport asks another node how it stands with the witness. The error is
// transport.ErrNoHandler if the node's release does not tell.
func AskWitnessReport(ctx context.Context, peers Peers, to raft.ServerID, timeout time.Duration) (wire.WitnessReport, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	b, err := peers.Call(ctx, to, wire.KindWitness, nil)
	if err != nil {
		return 0, err
	}
	return wire.ParseWitnessReport(b)
}

// keepWitness gives the register a vote while the cell has two voting nodes. It takes the vote away
// when there are more, when the register's value was lost, or when no node has the register any more.
func (t *Term) keepWitness() {
	n := t.node
	var lonely time.Time
	for {
		id, others := witness.In(n.configuration(), n.Server)
		if n.Witness == nil && id == "" {
			return // only the leader adds a witness
		}
		if len(others) > 0 {
			lonely = time.Time{}
		} else if lonely.IsZero() {
			lonely = time.Now()
		}
		var err error
		switch {
		case n.Root().Level() < level.Witness:
		case id == "" && len(others) == 1:
			err = t.addWitness(t.ctx, "")
		case id == "":
		case len(others) == 0 && time.Since(lonely) > lonelyFor,
			len(others) == 1 && t.reviewWitness(others[0]),
			len(others) > 1 && !t.awaitsRepair(others):
			err = t.removeWitness(id)
		}
		if err != nil {
			n.Logger.Debug("the witness stays as it is", "err", err)
		}
		wait := n.HeartbeatTimeout
		if t.WitnessHelps() {
			wait *= 5
		}
		if n.Pause(t.ctx, wait) != nil {
			return
		}
	}
}

// reviewWitness asks the other node of two how the witness serves it, and notes the answer. It reports
// whether the witness should go. That needs both nodes.
func (t *Term) reviewWitness(other raft.ServerID) (useless bool) {
	n, v := t.node, t.node.Witness
	if _, silent := n.Peers.Progress(other); silent >= n.HeartbeatTimeout {
		t.seat.served.Store(nil)
		return false
	}
	view, both := t.bothHold()
	report, err := AskWitnessReport(t.ctx, n.Peers, other, n.CallTimeout/2)
	if errors.Is(err, transport.ErrNoHandler) { // an older release is trusted to have the same settings
		report, err = wire.WitnessSet|wire.WitnessServes, nil
	}
	if both && report.Has(wire.WitnessServes) {
		t.seat.served.Store(&view)
	} else {
		t.seat.served.Store(nil)
	}
	if v == nil {
		return err == nil && !report.Has(wire.WitnessSet)
	}
	return v.Lost() || report.Has(wire.WitnessSetBack)
}

// awaitsRepair reports whether the witness should stay beside three nodes, because one of them is silent
// and AutoReplace will remove it. Without the witness the number of voters would be odd, and the dead
// voter would stay.
func (t *Term) awaitsRepair(others []raft.ServerID) bool {
	n := t.node
	if n.AutoReplace == 0 || len(others) != 2 || n.Witness == nil || n.Witness.View().Down() {
		return false
	}
	return !t.allAnswer(others)
}

// allAnswer reports whether all these nodes have answered lately, and have an entry of this term.
func (t *Term) allAnswer(nodes []raft.ServerID) bool {
	return !slices.ContainsFunc(nodes, func(id raft.ServerID) bool {
		p, silent := t.node.Peers.Progress(id)
		return p.Own == 0 || silent > t.node.HeartbeatTimeout
	})
}

// reserveWitness gives the witness its vote before one of three voting nodes is removed, and keeps it
// there until done is called. If the register does not help soon, the node is removed without it.
func (t *Term) reserveWitness(ctx context.Context, leaving raft.ServerID) (done func()) {
	n := t.node
	_, others := witness.In(n.configuration(), n.Server)
	if n.Witness == nil || n.Root().Level() < level.Witness || len(others) != 2 || !slices.Contains(others, leaving) {
		return func() {}
	}
	t.seat.reserved.Add(1)
	ctx, cancel := context.WithTimeout(ctx, n.CallTimeout/4)
	defer cancel()
	if err := t.addWitness(ctx, leaving); err != nil {
		n.Logger.Debug("the witness gets its vote after the removal", "err", err)
	}
	return func() { t.seat.reserved.Add(-1) }
}

// addWitness makes a new witness of the register, and gives it a vote, if the cell has two voting nodes
// beside leaving, which may be "".
func (t *Term) addWitness(ctx context.Context, leaving raft.ServerID) error {
	n := t.node
	return t.changer.change(ctx, "the witness", func(conf raft.Configuration) (offer, error) {
		id, others := witness.In(conf, n.Server)
		staying := slices.DeleteFunc(slices.Clone(others), func(id raft.ServerID) bool { return id == leaving })
		if id != "" || len(staying) != 1 {
			return nil, nil
		}
		// If they answer in this term, no other leader has been elected, whose witness this would spoil.
		if !t.allAnswer(others) {
			return nil, errOtherAway
		}
		p, _ := n.Peers.Progress(staying[0])
		cell := fmt.Sprintf("%x", n.Peers.CellID())
		id, err := n.Witness.Found(ctx, cell, t.number, p.Own, witness.Pair(n.Server, staying[0]))
		if err != nil {
			return nil, err
		}
		return voteFor(raft.Server{ID: id, Address: witness.Address}), nil
	})
}

// removeWitness takes the vote from the witness.
func (t *Term) removeWitness(id raft.ServerID) error {
	_, decided := witness.In(t.node.configuration(), t.node.Server)
	return t.changer.change(t.ctx, "removing the witness", func(conf raft.Configuration) (offer, error) {
		now, others := witness.In(conf, t.node.Server)
		if now != id || !slices.Equal(others, decided) || t.seat.reserved.Load() > 0 {
			return nil, nil
		}
		return removalOf(id), nil
	})
}

// nodes are the servers of the latest configuration, without the witness.
func (n *Node) nodes() []raft.Server { return witness.Nodes(n.configuration()).Servers }
