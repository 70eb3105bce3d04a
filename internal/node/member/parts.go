package member

import (
	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/state"
)

// Owner is the node that a member is a part of, with its sessions and remote clients. The
// incarnation of package chubby implements it. Its methods may be called concurrently, and must not
// block.
type Owner interface {
	// Missing returns what may keep this node from having a Raft leader, or nil if nothing is known.
	Missing() error
	// HasSessions reports whether this node's own client has sessions.
	HasSessions() bool
	// EventsApplied is called with the state machine's events, after the state is readable and
	// before the commands get their results.
	EventsApplied(events []state.Event)
	// SnapshotInstalled is called with a state that came from a snapshot, without events.
	SnapshotInstalled(root *state.State)
	// Executed is called with a write whose result has waited for the mirror for a while, and goes on waiting.
	Executed(session, seq uint64)
	// StoreError returns why this node's last calls of the mirror's store have failed, or nil.
	StoreError() error
}

// Membership is this node's own place in the cell. *join.Joiner implements it. Its methods may be
// called concurrently, and must not block.
type Membership interface {
	leadership.Membership
	// WantsVote reports whether this node still waits for its own vote.
	WantsVote() bool
	// NoteClaim records that a member of a cell has called this node, which is in no cell.
	NoteClaim(by string)
	// Bootstrap returns how this node's cell began.
	Bootstrap() leadership.Bootstrap
	// LastLeader returns the Raft leader that said that this node was removed, or "" if none did.
	LastLeader() raft.ServerID
}
