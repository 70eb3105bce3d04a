package monitor

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/transport"
)

var errWitnessLate = errors.New("it gets its vote when both nodes are there and have everything")

// Witness is what this node knows of the cell's witness: whether it has a vote, what the register said, and what is wrong with it.
func (m *Monitor) Witness() (votes bool, v witness.View, trouble error) {
	id, others := witness.In(m.node.Servers(), m.node.Server())
	if m.c.Witness == nil {
		if id != "" {
			trouble = witness.ErrNoRegister
		}
		return id != "", v, trouble
	}
	v = m.c.Witness.View()
	switch {
	case id != "" || v.Err != nil && len(others) == 1:
		trouble = v.Err
	case len(others) != 1: // the cell needs none
	case m.node.Root().Level() < level.Witness:
		trouble = errors.New("it gets its vote when both nodes have this release")
	default:
		trouble = errWitnessLate
	}
	return id != "", v, trouble
}

// WitnessObstacle says what a node without a leader waits for in a cell with a witness, nil if that is not known.
func (m *Monitor) WitnessObstacle() error {
	if leader, _ := m.node.Leader(); leader != "" {
		return nil
	}
	votes, v, trouble := m.Witness()
	switch alone := v.Alone(); {
	case !votes:
		return nil
	case alone != "" && alone != m.node.Server():
		return fmt.Errorf("%s alone has the newest writes, since %s: start it. Only if its disk is lost for good, recover this node without them (chubby recover)",
			transport.NodeID(alone), v.Since.UTC().Format(time.DateTime+" UTC"))
	case trouble != nil && m.c.Witness != nil:
		return fmt.Errorf("the witness does not help: %w", trouble)
	}
	return trouble
}

const (
	registerSilence = time.Minute    // for how long a register must fail before that is worth a line: both nodes need it for nothing
	registerAgain   = 12 * time.Hour // until it is worth another one
)

// witnessWatch logs what happens to the witness. It belongs to the goroutine of Run.
type witnessWatch struct {
	*Monitor
	last    raft.ServerID // the last witness that had a vote
	looked  bool
	alone   notice.State
	silent  notice.State
	told    time.Time // when its silence was logged last
	setBack time.Time
}

// check logs on the leader that it goes on alone, and on each node whether the register answers.
func (w *witnessWatch) check() {
	if w.c.Witness == nil {
		return
	}
	id, others := witness.In(w.node.Servers(), w.node.Server())
	v, now := w.c.Witness.View(), time.Now()
	if v.SetBack.After(w.setBack) {
		w.setBack = v.SetBack
		w.log.Error("witness set back", "cause", witness.ErrSetBack.Error())
	}
	if w.node.Leads() {
		switch {
		case id == "" || id == w.last || !w.looked:
		case w.last == "":
			w.log.Info("witness votes")
		default:
			w.log.Info("new witness")
		}
		if v.Alone() == w.node.Server() && len(others) == 1 && now.Sub(v.Since) >= silentAfter && w.alone.Lasts(now, silentAfter) {
			other := transport.NodeID(others[0])
			w.log.Warn("goes on alone", "without", other, "cure", "start "+other+", and keep the disk of this node: nobody else has the newest writes")
		}
	}
	if id != "" {
		w.last = id
	}
	w.looked = true
	if v.Alone() == "" && w.alone.Ends() {
		w.log.Info("both nodes have everything again")
	}
	switch since := now.Sub(v.Failing); {
	case v.Err == nil:
		if w.silent.Ends() {
			w.log.Info("witness answers")
		}
	case since >= registerSilence && (w.silent.Lasts(now, silentAfter) || now.Sub(w.told) >= registerAgain):
		w.told = now
		w.log.Warn("witness silent", "since", round(since), "cause", v.Err.Error())
	}
}
