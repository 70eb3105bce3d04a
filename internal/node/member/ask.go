package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// AskLeader brings a call to the cell leader, whoever that is by then, and gives its answer. Errors follow the rule of
// three outcomes.
func (n *Node) AskLeader(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	offered := false
	fail := func(err error) (*wire.MemberAnswer, error) {
		if offered && q.Op != wire.MemberList && !errors.Is(err, fault.ErrUncertain) {
			err = fmt.Errorf("%w: %w", fault.ErrUncertain, err)
		}
		return nil, err
	}
	if ctx == nil {
		return fail(rule.ErrNilContext)
	}
	select {
	case <-n.running:
	case <-n.Halted():
		return fail(n.StopCause())
	case <-ctx.Done():
		return fail(n.Explain(ctx.Err()))
	}
	var waited error // for another change
	tries := attempts{pause: pace.Retries(), began: time.Now()}
	for {
		switch err := ctx.Err(); {
		case err != nil && waited != nil:
			return fail(fmt.Errorf("%w: %w", waited, err))
		case err != nil:
			return fail(n.ExplainSince(tries.began, err))
		}
		r := n.proposer.route()
		a, err := n.askOnce(ctx, r, q)
		var remote *transport.RemoteError
		var older olderRelease
		switch {
		case err == nil:
			return a, nil
		case n.Stopped():
			return fail(n.StopCause())
		case errors.As(err, &older):
			return fail(err)
		case errors.Is(err, fault.ErrUncertain):
			offered = true
		case errors.Is(err, transport.ErrNotLeader), errors.Is(err, fault.ErrNoLeader):
			if waited = nil; errors.Is(err, fault.ErrConflict) { // leadership.Busy
				waited = err
			}
		case r.term == nil && errors.Is(err, transport.ErrNotSent): // on the leader this is about the node in question
		case r.term == nil && !errors.As(err, &remote):
			offered = true // the stream broke, or the leader did not answer in time
		case offered && errors.Is(err, fault.ErrConflict) && ctx.Err() == nil:
			// The change that is under way may be the first copy of this one.
		case ctx.Err() != nil:
		default:
			return fail(err)
		}
		if err := n.again(ctx, &tries, r.changed, nil); err != nil && ctx.Err() == nil {
			return fail(err)
		}
	}
}

// AskOnce brings a call to whoever leads the cell now.
func (n *Node) AskOnce(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	return n.askOnce(ctx, n.proposer.route(), q)
}

// askOnce asks the leader that r names.
func (n *Node) askOnce(ctx context.Context, r route, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	switch {
	case r.term != nil:
		return r.term.Serve(ctx, q)
	case r.server == "":
		return nil, fault.ErrNoLeader
	}
	ctx, cancel := context.WithTimeout(ctx, n.CallTimeout())
	defer cancel()
	return n.askMember(ctx, r.server, q)
}

// askMember sends a call to another member, as a kind that the first release knows if it knows the operation.
func (n *Node) askMember(ctx context.Context, server raft.ServerID, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	k := wire.KindMember
	if q.Op > wire.MemberAnnounce {
		k = wire.KindManaged
	}
	b, err := n.transport.Call(ctx, server, k, k.AppendMemberCall(nil, q))
	if k == wire.KindManaged && errors.Is(err, transport.ErrNoHandler) {
		return nil, olderRelease(transport.NodeID(server))
	}
	if err != nil {
		return nil, err
	}
	a, err := k.ParseMemberAnswer(b)
	if err != nil {
		return nil, err
	}
	return &a, nil
}

// answerMember is the other side of askMember. Only members may ask, and they have judged for whom they ask. A node that has merely
// passed the handshake could otherwise make itself a member.
func (n *Node) answerMember(k wire.Kind) func(context.Context, transport.PeerInfo, []byte) ([]byte, error) {
	return func(ctx context.Context, from transport.PeerInfo, b []byte) ([]byte, error) {
		q, err := k.ParseMemberCall(b)
		if err != nil {
			return nil, err
		}
		if err := n.wantMember(from); err != nil {
			return nil, err
		}
		serve := n.serveAsLeader
		if q.Op.Named() {
			serve = n.serveNamed
		}
		a, err := serve(ctx, &q)
		if err != nil {
			return nil, err
		}
		return k.AppendMemberAnswer(nil, a), nil
	}
}

func (n *Node) wantMember(from transport.PeerInfo) error {
	if n.raft.Load() == nil {
		return transport.ErrNotFounded
	}
	if _, ok := leadership.FindServer(n.Configuration(), from.Server); !ok {
		return fmt.Errorf("%w: %q is no member of the cell", fault.ErrPermission, from.Server)
	}
	return nil
}

func (n *Node) serveAsLeader(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	term := n.proposer.route().term
	if term == nil || n.stalled() {
		return nil, transport.ErrNotLeader
	}
	return term.Serve(ctx, q)
}

// answerAsk serves nodes that ask about themselves: to be taken in, or whether they still belong. It is for everybody who
// proved to be the node in question, and passes the question on to the cell leader, once.
func (n *Node) answerAsk(ctx context.Context, from transport.PeerInfo, b []byte) ([]byte, error) {
	q, err := wire.KindAsk.ParseMemberCall(b)
	switch {
	case err != nil:
		return nil, err
	case q.Op != wire.MemberAdd && q.Op != wire.MemberAnnounce:
		return nil, fmt.Errorf("%w: membership call %d is for members", fault.ErrPermission, q.Op)
	case from.ID == "" || from.ID != q.ID || string(from.Server) != q.Server:
		return nil, fmt.Errorf("%w: %q asks for %q", fault.ErrPermission, from.Server, q.Server)
	case q.Name != n.opts.Cell:
		return nil, fmt.Errorf("%w: %s belongs to cell %q, not %q; check Options.Cell and Join", fault.ErrWrongCell, n.opts.ID, n.opts.Cell, q.Name)
	case n.raft.Load() == nil:
		return nil, transport.ErrNotFounded
	}
	q.Vote = false // it learns first, and asks for its vote as a member
	a, err := n.askOnce(ctx, n.proposer.route(), &q)
	if err != nil {
		return nil, err
	}
	return wire.KindAsk.AppendMemberAnswer(nil, a), nil
}

// answerSetBack is told by a leader of the cell that this node's disk lacks what it had acknowledged; transport has the argument.
// The node stops, and its directory is not opened again.
func (n *Node) answerSetBack(_ context.Context, from transport.PeerInfo, told []byte) ([]byte, error) {
	s, err := wire.ParseSetBack(told)
	if err != nil {
		return nil, err
	}
	return nil, n.store.Lose(fmt.Sprintf("the directory was set back to an older copy of itself: %s knows that this node had log entries up to %d, and it came back with those up to %d",
		from.ID, s.Had, s.Has))
}
