package leadership

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/votes"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// serveAnnounce tells a node whether it is a member, and records its address if that has changed.
//
// The response "removed" is final, so it must be true. The configuration was committed under this
// leader after the question arrived. The confirm round proves that no later leader, which might
// have added the node, existed by then.
func (c *memberChanger) serveAnnounce(ctx context.Context, q *wire.MemberCall) (uint8, error) {
	n := c.term.node
	if q.Cell != n.Peers.CellID() {
		return 0, fmt.Errorf("%w: cell %x, not %x", fault.ErrWrongCell, n.Peers.CellID(), q.Cell)
	}
	conf, committed := c.checkedConfiguration()
	if err := c.term.confirmer.confirmLeadership(ctx); err != nil {
		return 0, err
	}
	m, ok := FindServer(conf, raft.ServerID(q.Server))
	switch {
	case !ok && committed:
		return wire.MemberRemoved, nil
	case !ok:
		return wire.MemberUnsettled, nil
	case q.Addr == "" || string(m.Address) == q.Addr:
		return memberStateOf(m), nil
	}
	found, _, _, err := c.identifyNode(ctx, transport.NodeID(m.ID), q.Addr)
	if err != nil {
		return 0, err
	}
	if found != m.ID {
		return 0, ErrOtherDisk(transport.NodeID(m.ID))
	}
	what := "the new address of " + transport.NodeID(m.ID)
	return memberStateOf(m), c.changeConfig(ctx, what, func(conf raft.Configuration) (votes.Change, error) {
		now, ok := FindServer(conf, m.ID)
		if !ok || string(now.Address) == q.Addr {
			return votes.Change{}, nil
		}
		to := raft.ServerAddress(q.Addr)
		if other, ok := findByAddr(conf, to); ok {
			// The announcing node has just responded at this address, so the other member has moved
			// too. Two members that swapped addresses would wait for each other forever. So the
			// other member gets an unusable address until it announces its new one, and the
			// announcing node asks again.
			now, to = other, raft.ServerAddress("moved/"+other.ID)
		}
		change := votes.Change{Do: votes.Add, Server: now.ID, Addr: to}
		if now.Suffrage == raft.Voter {
			change.Do = votes.Promote
		}
		return change, n.Peers.AwaitRaft(ctx, now.ID)
	})
}
