package leadership

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/transport"
)

var errNoSuccessor = fmt.Errorf("%w: no other voter answers", fault.ErrConflict)

// HandOver gives leadership to a voter, the best one if to is empty, whose disk has at least so much room. Its errors mean
// that leadership stays, or that the cell has elected somebody else.
//
// raft can block for ever in a transfer whose target has not caught up (hashicorp/raft 696). So proposals are paused and the
// target's log is compared first; everything has its time.
func (t *Term) HandOver(ctx context.Context, to raft.ServerID, least wire.Room) error {
	n := t.node
	if _, others := witness.In(n.configuration(), n.Server); to == "" && len(others) == 0 {
		return errNoSuccessor
	}
	if err := t.changer.begin(ctx, "a transfer of leadership"); err != nil {
		return err
	}
	defer t.changer.end()
	bounded, cancel := context.WithTimeout(ctx, 2*n.ElectionTimeout)
	defer cancel()
	// First with proposals going on, so that a target that is far behind delays nobody.
	target, err := t.caughtUp(bounded, to, n.Raft.CommitIndex)
	if err != nil {
		return err
	}
	if left, _, err := t.confirmer.askOnce(bounded, target.ID, nil); err != nil {
		return fmt.Errorf("%w: %s does not answer: %w", fault.ErrConflict, transport.NodeID(target.ID), err)
	} else if left > least {
		return fmt.Errorf("%w: the disk of %s has less free than its Limits.MinFreeDisk", fault.ErrNoSpace, transport.NodeID(target.ID))
	}
	n.Log.Pause(true)
	defer n.Log.Pause(false)
	for !n.Log.Idle() {
		if err := n.Pause(bounded, pace.Retry/4); err != nil {
			return fmt.Errorf("%w: the last entries are not committed in time", fault.ErrNoQuorum)
		}
	}
	if target, err = t.caughtUp(bounded, target.ID, n.Raft.LastIndex); err != nil {
		return err
	}
	resume := t.retire(bounded, target.ID)
	ended := make(chan error, 1)
	if !n.TryGo(func() { ended <- n.AwaitFuture(n.Raft.LeadershipTransferToServer(target.ID, target.Address)) }) {
		resume()
		return transport.ErrNotLeader
	}
	limit := time.NewTimer(2 * n.ElectionTimeout)
	defer limit.Stop()
	select {
	case err = <-ended:
	case <-limit.C:
		err = fmt.Errorf("%w: no answer in time", fault.ErrUncertain)
	}
	if err != nil && t.Stands() {
		resume()
		return fmt.Errorf("%w: %s did not take over: %w", fault.ErrConflict, transport.NodeID(target.ID), err)
	}
	// raft has answered as soon as it leads no longer. The other one still needs votes, this node's among them, and who hands
	// over may be about to end.
	elected, cancel := context.WithTimeout(n.Life(), n.ElectionTimeout)
	defer cancel()
	for {
		_, leader := n.Raft.LeaderWithID()
		if leader != "" && leader != n.Server || n.Pause(elected, pace.Retry/4) != nil {
			return nil
		}
	}
}

// caughtUp waits until a voter, the best one if to is empty, has everything up to the index that due gave first.
func (t *Term) caughtUp(ctx context.Context, to raft.ServerID, due func() uint64) (raft.Server, error) {
	n := t.node
	want := due()
	for {
		target, ok := FindServer(n.configuration(), to)
		if to == "" {
			target, ok = t.successor(nil), true
		}
		index, silent, answers := n.Peers.Matched(target.ID)
		switch {
		case !ok:
			return target, fmt.Errorf("%w: no such member", fault.ErrNotFound)
		case target.ID != "" && target.Suffrage != raft.Voter:
			return target, fmt.Errorf("%w: it has no vote; AddVoter gives it one", fault.ErrConflict)
		case answers && silent < n.ElectionTimeout && index >= want:
			return target, nil
		}
		if err := n.Pause(ctx, pace.Retry/4); err != nil {
			switch {
			case t.ctx.Err() != nil:
				return target, transport.ErrNotLeader
			case target.ID == "":
				return target, errNoSuccessor
			case !answers || silent >= n.ElectionTimeout:
				return target, fmt.Errorf("%w: %s does not answer", fault.ErrConflict, transport.NodeID(target.ID))
			}
			return target, fmt.Errorf("%w: %s is %d entries behind", fault.ErrConflict, transport.NodeID(target.ID), want-min(want, index))
		}
	}
}

// successor is the voter that could lead best, without an ID if none answers: of those that fit, or of all if fit is nil, the
// one that has caught up best. One whose disk is nearly full leads only if there is no other, and one that is about to end only if all
// are: it would hand over again at once.
func (t *Term) successor(fit func(raft.ServerID) bool) (best raft.Server) {
	n := t.node
	var most uint64
	roomy, stays := false, false
	for _, s := range n.nodes() {
		if s.ID == n.Server || s.Suffrage != raft.Voter || fit != nil && !fit(s.ID) {
			continue
		}
		index, silent, ok := n.Peers.Matched(s.ID)
		if !ok || silent >= n.ElectionTimeout {
			continue
		}
		room := t.confirmer.room(s.ID) <= wire.RoomEnough // or it has not said
		stay := !n.Leaves(s.ID)
		if best.ID == "" || stay && !stays || stay == stays && (room && !roomy || room == roomy && index > most) {
			best, most, roomy, stays = s, index, room, stay
		}
	}
	return best
}

const (
	roomEvery = 500 * time.Millisecond // between two looks at whether this node's disk has room
	roomPause = 5 * time.Second        // before leadership is offered again to a voter that did not take it
)

// avoidFullDisk hands leadership to a voter whose disk has room when this node's disk has none. It runs until the term ends.
func (t *Term) avoidFullDisk() {
	n := t.node
	tick := time.NewTicker(pace.Together(roomEvery))
	defer tick.Stop()
	var offered time.Time
	for {
		select {
		case <-tick.C:
			tick.Reset(pace.Together(roomEvery))
		case <-t.ctx.Done():
			return
		}
		if n.Room() == wire.RoomEnough || time.Since(offered) < roomPause {
			continue
		}
		to := t.successor(nil)
		if t.confirmer.room(to.ID) != wire.RoomEnough {
			continue // nobody has any, or has said so: the leadership stays
		}
		offered = time.Now()
		if err := t.HandOver(t.ctx, to.ID, wire.RoomEnough); err != nil && t.ctx.Err() == nil {
			n.Logger.Warn("little disk space, and leadership was not handed over", "to", transport.NodeID(to.ID), "err", err)
		}
	}
}
