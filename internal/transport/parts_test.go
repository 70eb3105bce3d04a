package transport

import (
	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// fixedAddrs is a Membership that has the same addresses for every server.
type fixedAddrs struct {
	noNode
	addrs []string
}

func (f fixedAddrs) Addresses(raft.ServerID, raft.ServerAddress) []string { return f.addrs }

// removedServer is a Membership that allows one server only RPC streams.
type removedServer struct {
	noNode
	id raft.ServerID
}

func (r removedServer) Authorize(from PeerInfo, p wire.Purpose) error {
	if from.Server == r.id && p != wire.RPC {
		return fault.ErrRemoved
	}
	return nil
}

// stallingDisk is a Disk that hangs while stalled returns true.
type stallingDisk struct {
	noNode
	stalled func() bool
}

func (d stallingDisk) Stalled() bool { return d.stalled() }
