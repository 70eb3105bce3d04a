package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
	"github.com/chubbygo/chubby/internal/transport/lifeline"
)

// listLasts is how long the list of members serves, in a Client that is connected to only one.
const listLasts = time.Minute

// KeepLifelines begins to keep lifelines, until Close. It is called once at most.
func (r *Cell) KeepLifelines() *lifeline.Holder {
	members := &lifelineMembers{cell: r}
	h := lifeline.NewHolder(lifeline.Config{
		Members:     members.list,
		Dial:        r.transport.DialLifeline,
		Unsupported: r.transport.LifelinesUnsupported(),
		Logger:      r.opts.Logger,
	})
	r.TryGo(func() { h.Run(r.ctx) })
	return h
}

// lifelineMembers finds the members to which the lifelines of a Client can go.
type lifelineMembers struct {
	cell *Cell

	mu struct {
		sync.Mutex
		askedOf *memberConn // the member that was asked for the others last
		askedAt time.Time
		named   []wire.MemberServer // its answer
	}
}

// list returns the members to which the Client is connected. If that is only one, as with one name
// for all members, it adds those that this member names.
func (m *lifelineMembers) list(ctx context.Context) []lifeline.Member {
	r := m.cell
	r.mu.Lock()
	conns, cell := r.members(), r.mu.cell
	r.mu.Unlock()
	var members []lifeline.Member
	add := func(server, addr string) {
		if !slices.ContainsFunc(members, func(m lifeline.Member) bool { return m.Server == server }) {
			members = append(members, lifeline.Member{
				ID:     transport.NodeID(raft.ServerID(server)),
				Server: server,
				Addr:   addr,
				Cell:   cell.id,
				Epoch:  cell.epoch,
			})
		}
	}
	for _, c := range conns {
		// Not the address that was dialled: a name may lead to another member the next time.
		add(string(c.stream.Other().Server), c.stream.Other().Addr)
	}
	if len(members) == 1 {
		for _, s := range m.namedBy(ctx, conns[0]) {
			if rule.CheckAddr(s.Addr) == nil && (r.opts.Allows == nil || r.opts.Allows(s.Addr)) {
				add(s.Server, s.Addr)
			}
		}
	}
	return members
}

// namedBy returns the members of the cell as c names them, or none if it does not answer.
func (m *lifelineMembers) namedBy(ctx context.Context, c *memberConn) []wire.MemberServer {
	m.mu.Lock()
	named := m.mu.named
	fresh := m.mu.askedOf == c && time.Since(m.mu.askedAt) < listLasts
	if !fresh {
		m.mu.askedOf, m.mu.askedAt = c, time.Now()
	}
	m.mu.Unlock()
	if fresh {
		return named
	}
	call := wire.KindManage.AppendMemberCall(nil, &wire.MemberCall{Op: wire.MemberList})
	answer, _ := callAndDecode(ctx, c, wire.KindManage, call, wire.CallTime, wire.KindManage.ParseMemberAnswer)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.named = answer.Servers
	return answer.Servers
}
