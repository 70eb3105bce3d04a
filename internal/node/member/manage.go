package member

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// Manage does what somebody who looks after the cell asks for, through the member whose part it is: the cell leader, or the one
// that is named. Errors follow the rule of three outcomes.
func (n *Node) Manage(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	if q.Op.Named() {
		return n.askNamed(ctx, q)
	}
	return n.AskLeader(ctx, q)
}

// askNamed asks the member that q names.
func (n *Node) askNamed(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	if err := rule.Ended(ctx); err != nil {
		return nil, err
	}
	select {
	case <-n.running:
	case <-n.Halted():
		return nil, n.StopCause()
	case <-ctx.Done():
		return nil, n.Explain(ctx.Err())
	}
	for _, s := range n.Configuration().Servers {
		switch {
		case transport.NodeID(s.ID) != q.ID:
		case s.ID == n.server:
			return n.serveNamed(ctx, q)
		default:
			return n.askMember(ctx, s.ID, q)
		}
	}
	return nil, fmt.Errorf("%w: no such member", fault.ErrNotFound)
}

// serveNamed does what is asked of this very node.
func (n *Node) serveNamed(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	var err error
	switch {
	case q.ID != n.opts.ID:
		err = fmt.Errorf("%w: this is %s, not %s", fault.ErrWrongCell, n.opts.ID, q.ID)
	case n.Stopped():
		err = n.StopCause()
	case q.Op == wire.MemberCheck:
		if err = n.root.Load().Check(); err != nil {
			err = fmt.Errorf("%w: %w", fault.ErrCorrupt, err)
		}
	default:
		err = n.Compact(ctx)
	}
	if err != nil {
		return nil, err
	}
	return new(wire.MemberAnswer), nil
}

// olderRelease is the error of a call that the member of this name does not know. It was not done.
type olderRelease string

func (e olderRelease) Error() string {
	return fmt.Sprintf("%v: member %s has an older release, which does not know this call; open it with the release of the others", fault.ErrConflict, string(e))
}

func (olderRelease) Unwrap() error { return fault.ErrConflict }

// Fresh gives the nodes that want the place of a member with their ID, if this node leads the cell.
func (n *Node) Fresh() []leadership.Fresh {
	if term := n.proposer.route().term; term != nil {
		return term.Fresh()
	}
	return nil
}

// AwaitingVote gives the members that wait for their vote, if this node leads.
func (n *Node) AwaitingVote() []raft.ServerID {
	if term := n.proposer.route().term; term != nil {
		return term.AwaitingVote()
	}
	return nil
}

// HandOver gives leadership of the cell to the voter that could lead best, if this node has it. It takes no commands any more.
func (n *Node) HandOver() {
	term := n.proposer.route().term
	if term == nil {
		return
	}
	n.StopProposals()
	if !n.AwaitRaft(2 * n.opts.ElectionTimeout) {
		return
	}
	if err := term.HandOver(n.Life(), "", wire.RoomNone); err != nil {
		n.log.Debug("leadership of the cell was not handed over", "err", err)
	}
}
