package leadership

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/witness"
)

const (
	registerEvery = 10 * time.Second // between two looks at a register that is not needed
	flapWithin    = time.Minute      // a node that falls silent again so soon is trusted later each time
	trustMost     = 16 * time.Second // how long it must have answered then, at most
	freezeMax     = 2 * time.Second  // the longest that a write waits for a node that catches up
)

// runWitness keeps the register up to date for this leader. If the other node falls silent, it writes that this node goes on alone. When
// the other is back, it writes that both have everything. It begins before the term's barrier is committed, which may need the witness.
//
// While both are there it sleeps between two heartbeats, and looks now and then whether the register is there.
func (t *Term) runWitness() {
	n, v := t.node, t.node.Witness
	limit := n.HeartbeatTimeout * 3 / 4
	looked := time.Now()         // when the register was asked last; whoever is alone in a new term has just had its answer
	var released, back time.Time // when this node stopped being alone, and since when the other answers
	var trust time.Duration      // for how long it must have answered until both are holders again
	var partner raft.ServerID    // the other node, to which these times belong
	for {
		id, others := witness.In(n.configuration(), n.Server)
		wait := limit
		switch alone := v.Alone(id, t.number); {
		case id == "":
		case len(others) > 1:
			if !alone && !n.Stalled() && t.lacksOne(others, limit) && !t.claim(id) {
				wait = limit / 10
			}
		case len(others) == 0:
			if !alone && !n.Stalled() {
				t.claim(id)
			}
		default:
			if others[0] != partner { // a new node does not wait because the one before it flapped
				partner, released, back, trust = others[0], time.Time{}, time.Time{}, 0
			}
			p, silent := n.Peers.Progress(others[0])
			both := v.Both(id, t.number, witness.Pair(n.Server, others[0]))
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
			case alone && t.awaitOther(id, others[0], limit):
				t.release(id, others[0])
				looked, released = time.Now(), time.Now()
			case !alone && (!both || time.Since(looked) > registerEvery) && v.Shared(id, t.number, p):
				t.release(id, others[0])
				looked = time.Now()
			case alone, !both:
				wait = limit / 10 // it is catching up
			default:
				wait = limit - silent
			}
		}
		if id != "" && v.Alone(id, t.number) && time.Since(looked) > registerEvery {
			t.checkAlone(id)
			looked = time.Now()
		}
		if n.Pause(t.ctx, max(wait, time.Millisecond)) != nil {
			return
		}
	}
}

// claim has the register say that this leader goes on alone.
func (t *Term) claim(id raft.ServerID) bool {
	ok, _, err := t.node.Witness.Claim(t.ctx, id, t.node.Server, t.number)
	if err != nil {
		t.node.Logger.Debug("alone, and the witness does not answer", "err", err)
	}
	return ok
}

// lacksOne reports whether one of several other voters is silent while another one answers. The
// witness then completes this leader's majority. A leader that hears nobody leaves it to the others.
func (t *Term) lacksOne(others []raft.ServerID, limit time.Duration) bool {
	var lost, answers bool
	for _, other := range others {
		_, silent := t.node.Peers.Progress(other)
		lost = lost || silent >= 2*limit
		answers = answers || silent < limit
	}
	return lost && answers
}

// checkAlone asks the register whether this leader may still go on alone.
func (t *Term) checkAlone(id raft.ServerID) {
	n := t.node
	err := n.Witness.Look(t.ctx, id, n.Server, t.number)
	if !n.Witness.Alone(id, t.number) && t.Stands() {
		n.Logger.Error("witness overruled this node",
			"cause", "the register was set back, or a copy of a node was started, or a node was recovered",
			"cure", "this node takes no more calls alone; copy its directory, which may have writes that no other has")
	} else if err != nil {
		n.Logger.Debug("the witness does not answer", "err", err)
	}
}

// awaitOther reports whether the other node has got everything that the witness has acknowledged. If
// it reports true, the witness is frozen.
//
// Under steady load the other node is always a little behind. So when it is near, the witness is
// frozen: it acknowledges nothing more, and writes wait for the other node. A node that is far behind
// delays nobody as long as it gains on the leader. If it takes entries and does not gain, it would
// never arrive. Then writes are slowed down, as they will be anyway when both nodes are holders.
func (t *Term) awaitOther(id, other raft.ServerID, limit time.Duration) bool {
	n, v := t.node, t.node.Witness
	window := min(4*n.HeartbeatTimeout, freezeMax)
	due := n.Raft.CommitIndex()
	before, _ := n.Peers.Progress(other)
	now, near := t.awaitProgress(other, limit, window, func(p witness.Progress) bool { return p.Holds(due) })
	taken, written := now.Match-before.Match, n.Raft.CommitIndex()-due
	if !near && (taken == 0 || taken > written+written/4) {
		return false
	}
	v.Freeze(true)
	for {
		before = now
		var shared bool
		now, shared = t.awaitProgress(other, limit, window, func(p witness.Progress) bool { return v.Shared(id, t.number, p) })
		if shared {
			return true
		}
		if now.Match == before.Match || t.ctx.Err() != nil {
			v.Freeze(false)
			return false
		}
		v.Admit(n.Raft.LastIndex()) // the writes that have waited, and no others
	}
}

// awaitProgress waits until the progress of the other node is enough, and reports whether it is. It
// gives up after window, or when the node has been silent for limit.
func (t *Term) awaitProgress(other raft.ServerID, limit, window time.Duration, enough func(witness.Progress) bool) (witness.Progress, bool) {
	for end := time.Now().Add(window); ; {
		p, silent := t.node.Peers.Progress(other)
		if enough(p) {
			return p, true
		}
		if silent >= limit || !time.Now().Before(end) || t.node.Pause(t.ctx, time.Millisecond) != nil {
			return p, false
		}
	}
}

// release has the register say that both have everything.
func (t *Term) release(id, other raft.ServerID) {
	p, _ := t.node.Peers.Progress(other)
	if _, err := t.node.Witness.Release(t.ctx, id, t.number, witness.Pair(t.node.Server, other), p); err != nil {
		t.node.Logger.Debug("the witness does not answer", "err", err)
	}
	t.node.Witness.Freeze(false) // if it is alone still, the other one may fall silent again
}
