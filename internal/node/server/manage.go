package server

import (
	"context"
	"fmt"
	"slices"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// Who looks after a cell may do it through any client. Without TLS, and with the cell's secret, that is everybody who gets in: such a
// client could as well join as a member. With TLS it is whoever has a certificate with which a node could join, and the principals
// that this member's options name. There is no list in /acl for it: who may write there could appoint itself.

// operates reports whether the client at the other end of s, which calls itself principal, may change the cell.
func (g *Clients) operates(s *transport.Stream, principal string) bool {
	other := s.Other()
	return !g.TLS || other.Node && len(other.Names) > 0 || slices.Contains(g.Operators, principal)
}

// wantOperator refuses clients that may not do what looks after the cell.
func (c *conn) wantOperator(what string) error {
	if c.operator {
		return nil
	}
	return fmt.Errorf("%w: client %q may not %s: name it in Options.Operators of the members, or use a certificate with which a node could join (extended key usage serverAuth)", fault.ErrPermission, c.screen.principal, what)
}

// managed are the calls that clients may make, by what they do.
var managed = map[wire.MemberOp]string{
	wire.MemberList: "", wire.MemberAdd: "take members in", wire.MemberRemove: "remove members", wire.MemberTransfer: "transfer leadership",
	wire.MemberReplace: "replace members", wire.MemberEndSession: "end sessions of others", wire.MemberCheck: "have members checked",
	wire.MemberSnapshot: "have members compact their logs",
}

// manage does what looks after the cell. An error that has that of a context says that there is no answer yet.
func (c *conn) manage(ctx context.Context, q wire.MemberCall) ([]byte, error) {
	what, known := managed[q.Op]
	if !known {
		return nil, fmt.Errorf("%w: membership call %d is for nodes", fault.ErrPermission, q.Op)
	}
	if what != "" {
		if err := c.wantOperator(what); err != nil {
			return nil, err
		}
	}
	if !q.Op.Named() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, wire.ManageTime(c.clients.Heartbeat))
		defer cancel()
	}
	if q.Op == wire.MemberAdd {
		q.Server = "" // who is there is for the cell leader to find out
		if err := rule.CheckMember(q.ID, q.Addr); err != nil {
			return nil, err
		}
	}
	a, err := c.node.Manage(ctx, &q)
	if err != nil {
		return nil, err
	}
	return wire.KindManage.AppendMemberAnswer(nil, a), nil
}
