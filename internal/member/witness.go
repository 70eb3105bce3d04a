package member

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/level"
	"github.com/chubbygo/chubby/internal/notice"
	"github.com/chubbygo/chubby/internal/transport"
	"github.com/chubbygo/chubby/internal/witness"
)

// registerLook is how often a follower asks the register whether it is there.
const registerLook = 30 * time.Second

// lookAtWitness asks the register now and then while another node leads, which alone needs it then. Else that this node cannot reach the
// register would show only when the leader is lost.
func (n *Node) lookAtWitness() {
	for n.Pause(n.Life(), registerLook) == nil {
		leader, _ := n.Leader()
		if id, _ := witness.In(n.servers(), n.server); id != "" && leader != "" && leader != n.server {
			_ = n.opts.Witness.Look(n.Life(), id) // its View has the error
		}
	}
}

var errWitnessLate = errors.New("it gets its vote when both nodes are there and have everything")

// Witness is what this node knows of the cell's witness: whether it has a vote, what the register said, and what is wrong with it.
func (n *Node) Witness() (votes bool, v witness.View, trouble error) {
	id, others := witness.In(n.servers(), n.server)
	if n.opts.Witness == nil {
		if id != "" {
			trouble = witness.ErrNoRegister
		}
		return id != "", v, trouble
	}
	v = n.opts.Witness.View()
	switch {
	case id != "" || v.Err != nil && len(others) == 1:
		trouble = v.Err
	case len(others) != 1: // the cell needs none
	case n.root.Load().Level() < level.Witness:
		trouble = errors.New("it gets its vote when both nodes have this release")
	default:
		trouble = errWitnessLate
	}
	return id != "", v, trouble
}

// Widowed says what a node without a leader waits for in a cell with a witness, nil if that is not known.
func (n *Node) Widowed() error {
	if leader, _ := n.Leader(); leader != "" {
		return nil
	}
	votes, v, trouble := n.Witness()
	switch alone := v.Alone(); {
	case !votes:
		return nil
	case alone != "" && alone != n.server:
		return fmt.Errorf("%s alone has the newest writes, since %s: start it. Only if its disk is lost for good, recover this node without them (chubby recover)",
			transport.NodeID(alone), v.Since.UTC().Format(time.DateTime+" UTC"))
	case trouble != nil && n.opts.Witness != nil:
		return fmt.Errorf("the witness does not help: %w", trouble)
	}
	return trouble
}

const (
	registerSilence = time.Minute    // for how long a register must fail before that is worth a line: both nodes need it for nothing
	registerAgain   = 12 * time.Hour // until it is worth another one
)

// register is what story knows of the witness.
type register struct {
	last    raft.ServerID // that had a vote
	looked  bool
	alone   notice.State
	silent  notice.State
	told    time.Time // when it was silent
	setBack time.Time
}

// look tells of the witness: the leader who goes on alone, and each node whether the register answers it.
func (r *register) look(s *story) {
	n, now := s.node, time.Now()
	if n.opts.Witness == nil {
		return
	}
	id, others := witness.In(n.servers(), n.server)
	v := n.opts.Witness.View()
	if n.Leads() {
		switch {
		case id == "" || id == r.last || !r.looked:
		case r.last == "":
			s.log.Info("witness votes")
		default:
			s.log.Info("new witness")
		}
		if v.Alone() == n.server && len(others) == 1 && now.Sub(v.Since) >= crewSilence && r.alone.Lasts(now, crewSilence) {
			other := transport.NodeID(others[0])
			s.log.Warn("goes on alone", "without", other, "cure", "start "+other+", and keep the disk of this node: nobody else has the newest writes")
		}
	}
	if id != "" {
		r.last = id
	}
	r.looked = true
	if v.Alone() == "" && r.alone.Ends() {
		s.log.Info("both nodes have everything again")
	}
	if v.SetBack.After(r.setBack) {
		r.setBack = v.SetBack
		s.log.Error("witness set back", "cause", witness.ErrSetBack.Error())
	}
	switch since := now.Sub(v.Failing); {
	case v.Err == nil:
		if r.silent.Ends() {
			s.log.Info("witness answers")
		}
	case since >= registerSilence && (r.silent.Lasts(now, crewSilence) || now.Sub(r.told) >= registerAgain):
		r.told = now
		s.log.Warn("witness silent", "since", round(since), "cause", v.Err.Error())
	}
}
