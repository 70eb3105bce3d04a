package join

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// Authorize keeps the streams between nodes to the members of the latest configuration. A certificate of the cell's authority makes
// nobody a member, so it gives the calls of dialled clients, which have streams of their own, and no more.
//
// A node without a leader also listens to candidates whom it does not know, and to the one that became leader. It may have missed
// how they became members, and theirs may be the only logs with which the cell can go on; see Vouch.
func (r *Registrar) Authorize(from transport.PeerInfo, p wire.Purpose) error {
	if p == wire.Found {
		return nil
	}
	if !r.cell.running() {
		return transport.ErrNotFounded // raft is starting; the dialler tries again
	}
	if _, ok := leadership.FindServer(r.cell.Configuration(), from.Server); ok {
		return nil
	}
	r.call()
	if r.cell.leader() == from.Server || p == wire.Control && !r.inContact() {
		return nil
	}
	return fmt.Errorf("%w: %s is no member of the cell", fault.ErrPermission, from.Server)
}

// Vouch has raft judge a candidate by its log, whoever it is: one that is no voter by this node's configuration is given the name
// of one that is. Raft would refuse it. But this node may have missed changes of members, and then the cell would have no leader
// although a majority is up. The proof that there is one leader, who has everything that was committed, counts the votes by the
// candidate's configuration and never asks for the voter's (Raft thesis §4.1).
func (r *Registrar) Vouch(candidate raft.ServerID) raft.ServerID {
	var voter raft.ServerID
	for _, s := range r.cell.Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		if s.ID == candidate {
			return candidate
		}
		voter = cmp.Or(voter, s.ID)
	}
	return cmp.Or(voter, candidate)
}

// Mistaken is told that another cell calls a former disk of this node as its member. If this one asked nobody when it founded, and is
// still alone, then it began an empty cell beside the one it belongs to, and stops before anybody trusts it. One that was restored
// or recovered goes on: that is how a new cell begins beside an old one.
func (r *Registrar) Mistaken(from transport.PeerInfo, cell wire.CellID) {
	if !r.disk.Identity().Alone || !r.cell.running() || len(r.cell.Configuration().Servers) != 1 {
		return
	}
	r.c.Life.Fail(fmt.Errorf("%w: %s calls this node as a member of cell %x, but its directory was empty, and without Peers and Join it founded a cell of its own; if it belongs to the other one, remove the directory and open it with Join; if not, have %s call RemoveMember(%q)",
		fault.ErrWrongCell, from.ID, cell, from.ID, r.c.ID))
}

// Addresses are where a member may be reached: where Options say, and where the cell recorded it. Addresses may change all at once;
// identity is the server id, which the handshake checks. So the addresses of Join may be tried for anybody.
func (r *Registrar) Addresses(id raft.ServerID, recorded raft.ServerAddress) []string {
	named, _ := leadership.FindServer(raft.Configuration{Servers: r.named()}, id)
	all := []string{r.c.Peers[transport.NodeID(id)], string(recorded), string(named.Address)}
	if !r.c.Diskless { // one without a disk never comes back elsewhere; many others would be asked in vain for each that is dead
		all = append(all, r.around()...)
	}
	var list []string
	for _, addr := range all {
		if rule.CheckAddr(addr) == nil && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	return list
}

// memberAddrs is where members may be, the leader first.
func (r *Registrar) memberAddrs() []string {
	var list []string
	add := func(addrs ...string) {
		for _, addr := range addrs {
			if !slices.Contains(list, addr) {
				list = append(list, addr)
			}
		}
	}
	servers := slices.Concat(r.cell.Configuration().Servers, r.named())
	leader := r.cell.leader()
	for _, first := range []bool{true, false} {
		for _, s := range servers {
			if (s.ID == leader) == first && s.ID != r.server() {
				add(r.Addresses(s.ID, s.Address)...)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(r.c.Peers)) {
		if id != r.c.ID {
			add(r.c.Peers[id])
		}
	}
	add(r.around()...)
	return list
}

// ownAddr is where this node says it is. "" = nowhere, or it cannot tell.
func (r *Registrar) ownAddr() string {
	addr := r.net.Addr()
	if r.c.Listen == "" {
		return ""
	}
	if r.c.Advertise == "" {
		// Peers may give the host a better name than Listen does, unless they are of a time when this node was elsewhere.
		_, port, _ := net.SplitHostPort(addr)
		if _, p, err := net.SplitHostPort(r.c.Peers[r.c.ID]); err == nil && p == port {
			return r.c.Peers[r.c.ID]
		}
	}
	if rule.Everywhere(addr) {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.mu.own
	}
	return addr
}
