package join

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// keep looks after this node's membership until it stops. Every heartbeat it compares what raft knows with what should be, which
// costs no message while all is well, and asks the cell leader otherwise. Only the leader's word makes a node leave.
func (r *Registrar) keep() {
	tick := time.NewTicker(pace.Together(r.c.HeartbeatTimeout))
	defer tick.Stop()
	var due time.Time // not earlier
	pause := pace.Pause{Min: r.c.HeartbeatTimeout, Max: max(IntervalMax, r.c.HeartbeatTimeout)}
	called := false
	for {
		select {
		case <-tick.C:
			tick.Reset(pace.Together(r.c.HeartbeatTimeout))
		case <-r.wake:
			called = true
		case <-r.c.Life.Life().Done():
			return
		}
		s := r.standing(called)
		if s.votes {
			r.voted.Store(true)
		}
		if s.votes && r.disk.Identity().Wish && r.cell.votes(r.server()) { // before that is committed, another leader may take it back
			if r.disk.Granted() != nil {
				return // the node is failing
			}
		}
		if s.known() {
			r.learn(nil) // the log knows better
			if !s.begs() {
				pause.Reset()
				continue
			}
		}
		if time.Now().Before(due) {
			continue
		}
		called = false
		err := r.inquire(s)
		if r.c.Life.Life().Err() != nil {
			return
		}
		if errors.Is(err, fault.ErrRemoved) {
			if !r.parts() {
				r.leave()
			}
			return
		}
		if err != nil {
			r.c.Logger.Debug("membership of this node is not settled", "err", err)
		} else {
			pause.Reset()
		}
		due = time.Now().Add(pause.Next())
	}
}

func (r *Registrar) standing(called bool) standing {
	me, listed := leadership.FindServer(r.cell.Configuration(), r.server())
	own := r.ownAddr()
	return standing{
		listed: listed, votes: listed && me.Suffrage == raft.Voter, wants: r.disk.Identity().Wish || r.c.Diskless,
		led: r.inContact(), home: own == "" || own == string(me.Address), called: called,
	}
}

// votes reports whether this node is a voter by raft's latest configuration.
func (r *Registrar) votes() bool {
	me, listed := leadership.FindServer(r.cell.Configuration(), r.server())
	return listed && me.Suffrage == raft.Voter
}

// WantsVote reports whether this node is a member that wants a vote, can get one, and has none yet. A node without a disk wants
// back a vote that it has lost. During its trial it waits even if the cell has no vote to give, because it gets the next one.
func (r *Registrar) WantsVote() bool {
	if r.disk == nil {
		return false
	}
	wish := r.disk.Identity().Wish
	if !wish && !(r.c.Diskless && r.cell.running()) {
		return false
	}
	conf := r.cell.Configuration()
	me, listed := leadership.FindServer(conf, r.server())
	if !listed {
		return wish // it has been taken in, and the configuration that says so is on its way
	}
	return me.Suffrage != raft.Voter && (leadership.RoomToVote(conf) || r.Trial() > 0)
}

// inquire asks the cell leader for what is not settled.
func (r *Registrar) inquire(s standing) error {
	if !s.known() {
		if err := r.onlyOne(); err != nil {
			r.c.Life.Fail(err)
			return err
		}
		if err := r.announce(); err != nil {
			return err
		}
	}
	if s.begs() && r.inContact() {
		return r.askVote()
	}
	return nil
}

// inContact reports whether this node leads, or has heard from its leader lately.
func (r *Registrar) inContact() bool {
	if r.cell.Leads() {
		return true
	}
	last := r.cell.lastContact()
	return !last.IsZero() && time.Since(last) < r.net.Silence()
}

// announce asks the cell leader whether this node is a member, and tells it where it is. It returns ErrRemoved if it is none any
// more.
func (r *Registrar) announce() error {
	q := &wire.MemberCall{Op: wire.MemberAnnounce}
	r.sign(q)
	ctx, cancel := context.WithTimeout(r.c.Life.Life(), r.cell.CallTimeout())
	a, leads, err := r.cell.Serve(ctx, q)
	cancel()
	if !leads {
		a, err = r.ask(r.memberAddrs(), q)
	}
	if err != nil {
		return err
	}
	if a.State == wire.MemberRemoved {
		for _, s := range a.Servers {
			if s.Leader {
				r.setLastLeader(raft.ServerID(s.Server))
			}
		}
		return fault.ErrRemoved
	}
	r.learn(serversOf(a))
	return nil
}

// askVote asks for this node's vote, and waits for a while until it has caught up.
func (r *Registrar) askVote() error {
	ctx, cancel := context.WithTimeout(r.c.Life.Life(), r.cell.CallTimeout())
	defer cancel()
	q := &wire.MemberCall{Op: wire.MemberAdd, Vote: true}
	r.sign(q)
	_, err := r.cell.AskOnce(ctx, q)
	return err
}

// leave ends a node that was removed. The directory says so first: whatever happens then, it never comes back.
func (r *Registrar) leave() {
	if r.disk.Removed() != nil {
		return // the node is failing
	}
	r.c.Logger.Warn("this node was removed from the cell")
	r.c.Leave()
}

// call has the node ask the cell leader how it stands. It never blocks.
func (r *Registrar) call() { life.Wake(r.wake) }
