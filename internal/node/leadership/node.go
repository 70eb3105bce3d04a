package leadership

import (
	"context"
	"log/slog"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/clock"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/node/audit"
	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// Settings are the options by which a node acts when it leads the cell. They are passed on whole,
// so a new one is added only here and in Node.leaderSettings of package chubby.
type Settings struct {
	Cell             string // name of the cell
	Level            uint32 // feature level of this release
	HeartbeatTimeout time.Duration
	ElectionTimeout  time.Duration
	AutoReplace      time.Duration // 0 = members are not replaced by themselves
	Diskless         bool          // members have no disks with which they could come back
	Expect           int           // with Diskless: while fewer voters answer, no node waits for its trial
	Limits           rule.Limits
}

// Node is what a term needs of the node that it runs on. It is set before the first term and not changed.
// Functions may be called concurrently.
type Node struct {
	*life.Group
	Settings
	Server      raft.ServerID
	CallTimeout time.Duration // bounds a call to a member that is silent but not known to be gone
	Clock       clock.Clock
	Logger      *slog.Logger

	Raft      *raft.Raft
	Peers     Peers
	Log       Log
	Marks     *audit.Marks     // of this node
	ReadLease *readlease.Voter // of this node

	Witness *witness.Voter // nil = this node has none

	// AwaitFuture waits for one of raft's futures, and never for ever.
	AwaitFuture func(raft.Future) error
	// Root gives the state that is applied here.
	Root func() *state.State
	// At waits until everything up to an index is applied here, and gives a state that has it.
	At func(ctx context.Context, index uint64) (*state.State, error)
	// Led is told that this node led the cell at a moment after started, by Clock.Boot.
	Led func(started time.Duration)
	// Room gives what this node's disk has room for.
	Room func() wire.Room
	// Refused is told that a limit has had a call refused.
	Refused func()
	// Stalled reports whether a write to the disk is taking so long that this node should not lead.
	Stalled func() bool
	// Leaves reports whether a member, which may be this one, has said that it is about to end.
	Leaves func(raft.ServerID) bool
	// Trial gives what is left of this node's trial. Only with Diskless.
	Trial func() time.Duration
	// FindHeir gives a nonvoter that stays and wants a vote, or "". Only with Diskless.
	FindHeir func(context.Context) raft.ServerID
}

// Log is the way of commands into the log, on the node that leads. None of its methods but Offer and Decide waits for anything.
type Log interface {
	// Offer brings a command into the log in term, past everything that waits. The command must change nothing that clients cache.
	// Offer reports whether it was executed here.
	Offer(term uint64, c *command.Command) bool
	// Decide brings a decision of the leader's own into the log, ahead of what callers write, and reports whether the state
	// machine answered it before ctx ended. If not it may be executed yet.
	Decide(ctx context.Context, c *command.Command) bool
	// Resume is told of commands that need not wait any longer.
	Resume(ready []Admission)
	// Wake makes the queue look again whether the term is Open.
	Wake()
	// Pause has everything that is not on its way yet wait, or lets it go on.
	Pause(on bool)
	// Idle reports whether nothing is on its way.
	Idle() bool
}

// Peers is the way to the other members. *transport.Transport is one, and has the comments.
type Peers interface {
	Call(ctx context.Context, to raft.ServerID, k wire.Kind, payload []byte) ([]byte, error)
	CallAddr(ctx context.Context, addr string, k wire.Kind, payload []byte) (transport.PeerInfo, []byte, error)
	Matched(id raft.ServerID) (index uint64, silent time.Duration, ok bool)
	Level(id raft.ServerID) uint32
	CellID() wire.CellID
	Progress(id raft.ServerID) (p witness.Progress, silent time.Duration)
	Silence() time.Duration
	// AwaitRaft comes before a change of the server's address.
	AwaitRaft(ctx context.Context, id raft.ServerID) error
}

// Configuration is raft's latest, committed or not.
func Configuration(r *raft.Raft) raft.Configuration {
	f := r.GetConfiguration()
	if f.Error() != nil {
		return raft.Configuration{}
	}
	return f.Configuration()
}

// Voters are the ServerIDs that have a vote in it.
func Voters(r *raft.Raft) []raft.ServerID {
	servers := Configuration(r).Servers
	ids := make([]raft.ServerID, 0, len(servers))
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// FindServer finds a server in a configuration.
func FindServer(c raft.Configuration, id raft.ServerID) (raft.Server, bool) {
	for _, s := range c.Servers {
		if s.ID == id {
			return s, true
		}
	}
	return raft.Server{}, false
}

// findNode finds the server of a node.
func findNode(c raft.Configuration, id string) (raft.Server, bool) {
	for _, s := range c.Servers {
		if transport.NodeID(s.ID) == id {
			return s, true
		}
	}
	return raft.Server{}, false
}

// findAddr finds who has an address.
func findAddr(c raft.Configuration, addr raft.ServerAddress) (raft.Server, bool) {
	for _, s := range c.Servers {
		if s.Address == addr {
			return s, true
		}
	}
	return raft.Server{}, false
}

func (n *Node) configuration() raft.Configuration { return Configuration(n.Raft) }

func (n *Node) voters() []raft.ServerID { return Voters(n.Raft) }
