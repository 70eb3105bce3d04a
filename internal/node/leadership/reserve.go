package leadership

import (
	"sync"

	"github.com/chubbygo/chubby/internal/protocol/candidacy"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// A cell that has reached Limits.TotalBytes or Limits.Entries must keep electing, because the
// application's leader is usually the one that deletes old keys. So the commands of RunLeader may
// exceed the quota by a reserve. Any client can send such commands, so the bounds trust no sender:
//
//  1. Only an election that exists can use the reserve, and the reserve creates no election.
//  2. An election gets at most maxReserveCandidates waiters and as many ephemeral files, and each
//     value has at most maxReserveValue bytes. Only the last leader's value and the directory of the
//     candidates outlast their sessions.
//  3. All elections together add at most a sixteenth of each limit, or minReserve if that is more.
//
// The third bound counts from the size that ordinary writes have left, and not from the limit,
// because one large write or a lowered limit can put a cell far beyond its limit. The state does not
// record that size, so each term of a Raft leader counts anew. The first two bounds hold across terms.
// As with every limit, commands in flight may exceed a bound.
const (
	maxReserveCandidates = 256
	maxReserveValue      = 1 << 10
	reserveShare         = 16
	minReserveBytes      = 64 << 10
	minReserveEntries    = 128
)

// usage is an amount of what the quota limits.
type usage struct {
	bytes   int64
	entries int
}

func usageOf(root *state.State) usage {
	counts := root.Counts()
	return usage{counts.Bytes + root.Promised(), counts.Entries}
}

// reserve knows how much a full cell has grown since its last ordinary write.
type reserve struct {
	mu   sync.Mutex
	base usage // zero until the reserve is needed; a state always has its root
}

// reset is called after each log entry that may contain an ordinary write.
func (r *reserve) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.base = usage{}
}

// measureGrowth returns how much of the reserve is in use. It reads the state under the mutex, so
// that a base from before an ordinary write cannot outlast the reset for that write.
func (r *reserve) measureGrowth(n *Node) usage {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := usageOf(n.Root())
	if r.base == (usage{}) {
		r.base = now
	}
	return usage{now.bytes - r.base.bytes, now.entries - r.base.entries}
}

// takeFromReserve reports whether c may pass although the quota is reached, and counts it if so.
func (e *Entry) takeFromReserve(root *state.State, c *command.Command) bool {
	cost, ok := costInReserve(root, c)
	if !ok || e.limits.room != wire.RoomEnough {
		return false
	}
	if !e.limits.storageFull {
		return true // only the number of locks is at its limit, and an election has one lock
	}
	limits, grown := &e.term.node.Limits, e.term.reserve.measureGrowth(e.term.node)
	taken := usage{e.taken.bytes + cost.bytes, e.taken.entries + cost.entries}
	tooLarge := cost.bytes > 0 && grown.bytes+taken.bytes > max(limits.TotalBytes/reserveShare, minReserveBytes)
	tooMany := cost.entries > 0 && grown.entries+taken.entries > max(limits.Entries/reserveShare, minReserveEntries)
	// Other elections may have used up the reserve. A campaign that adds nothing still passes, but
	// only as the first of its log entry, because a later one might have to wait with its value.
	if (tooLarge || tooMany) && (e.taken != usage{} || !winsWithoutGrowth(root, c)) {
		return false
	}
	e.taken = taken
	return true
}

// costInReserve returns the most that c can add to the state. It reports false unless c asks for the
// reserve, and is within the bounds of one election.
func costInReserve(root *state.State, c *command.Command) (cost usage, ok bool) {
	path, ok := candidacy.AsksForReserve(c)
	if !ok || len(c.Data) > maxReserveValue {
		return usage{}, false
	}
	if election, _ := root.Get(path); election.Stat.LockGeneration == 0 || election.Stat.Dir || election.Stat.Ephemeral {
		return usage{}, false
	}
	cost.bytes = int64(len(c.Data))
	switch c.Kind {
	case command.KindLock, command.KindLockDefault:
		return cost, root.Lock(path).Waiters < maxReserveCandidates
	case command.KindSet:
		old, _ := root.Get(c.Path)
		return usage{bytes: max(cost.bytes-int64(len(old.Data)), 0)}, old.Stat.Ephemeral
	}
	cost = usage{cost.bytes + int64(len(c.Path)), 1}
	dir, exists := root.Get(candidacy.Dir(path))
	if !exists {
		cost = usage{cost.bytes + int64(len(candidacy.Dir(path))), 2}
	}
	return cost, dir.Stat.Children < maxReserveCandidates
}

// winsWithoutGrowth reports whether c is a campaign for a free lock, with a value that is no longer
// than the value that it replaces.
func winsWithoutGrowth(root *state.State, c *command.Command) bool {
	old, _ := root.Get(c.Path)
	lock := root.Lock(c.Path)
	return c.Kind.IsLock() && len(lock.Holders) == 0 && !lock.Delayed && len(c.Data) <= len(old.Data)
}
