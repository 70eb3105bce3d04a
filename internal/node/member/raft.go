package member

import (
	"math"
	"reflect"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// raftConfig configures raft; internal/transport has the reasons. BatchApplyCh stays false: with an unbuffered channel raft's main
// goroutine either takes an entry, and then answers it, or has ended, and then ApplyLog returns at Shutdown.
func (n *Node) raftConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = n.server
	c.HeartbeatTimeout = n.opts.HeartbeatTimeout
	c.ElectionTimeout = n.opts.ElectionTimeout
	c.LeaderLeaseTimeout = leaderLease(n.opts.HeartbeatTimeout)
	c.CommitTimeout = n.opts.HeartbeatTimeout / 2 // only for a stream that broke, and a commit notice that was lost with it
	c.MaxAppendEntries = 64
	c.ShutdownOnRemove = false
	c.SnapshotThreshold = math.MaxUint64 // the compactor counts bytes instead
	c.SnapshotInterval = time.Hour
	c.TrailingLogs = trailingMin
	c.NotifyCh = n.notify
	c.NoLegacyTelemetry = true
	c.Logger = n.opts.RaftLogger
	return c
}

// Leads reports whether raft leads, from raft's own sight: the cell may have another leader by now.
func (n *Node) Leads() bool {
	r := n.raft.Load()
	return r != nil && r.State() == raft.Leader
}

// stalled reports whether a write to the disk is taking so long that this node should not lead.
func (n *Node) stalled() bool { return n.store.Stalled() }

// epoch is the cell's. It is asked for only after the cell was founded.
func (n *Node) epoch() uint64 { return n.root.Load().Epoch() }

// CallTimeout bounds one call to a member that is silent but not known to be gone.
func (n *Node) CallTimeout() time.Duration { return max(5*time.Second, 10*n.opts.HeartbeatTimeout) }

// Configuration is raft's latest, without the witness, which is no node.
func (n *Node) Configuration() raft.Configuration { return witness.Nodes(n.Servers()) }

// Servers is all of raft's latest configuration.
func (n *Node) Servers() raft.Configuration { return leadership.Configuration(n.raft.Load()) }

// Voters are the ServerIDs of the latest configuration, committed or not, that have a vote.
func (n *Node) Voters() []raft.ServerID { return leadership.Voters(n.raft.Load()) }

// awaitFuture waits for one of raft's futures, and never for ever.
//
// raft forgets futures when it is shut down: an entry on its way from raft's main goroutine to its FSM goroutine is
// answered by neither. For some futures raft itself sets the field ShutdownCh, at whose end they give
// ErrRaftShutdown; awaitFuture does so for all, with a channel that is closed once raft has ended, when nobody else can
// answer any more. TestForgottenFutures tells when a version of raft has no such field.
func (n *Node) awaitFuture(f raft.Future) error {
	if v := reflect.ValueOf(f); v.Kind() == reflect.Pointer && v.Elem().Kind() == reflect.Struct {
		if c := v.Elem().FieldByName("ShutdownCh"); c.CanSet() && c.Type() == reflect.TypeOf(n.raftEnded) {
			c.Set(reflect.ValueOf(n.raftEnded))
		}
	}
	return f.Error()
}
