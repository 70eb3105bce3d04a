package leadership

import (
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
)

// Refusal has the fields of chubby.Refusal, which documents them.
type Refusal struct {
	Limit     string
	Calls     string
	Has, Most int64
}

// Refusals describes for people which calls a leader with these limits refuses, and why.
// Entry.Admit refuses the same calls. A single full directory is not listed, because it affects no
// other calls. free is the free space on the disk.
func Refusals(limits *rule.Limits, root *state.State, room wire.Room, free int64) (list []Refusal) {
	l, counts := findReachedLimits(limits, root, room), root.Counts()
	if !l.anyReached {
		return nil
	}
	add := func(reached bool, limit, calls string, has, limits int64) {
		if reached {
			list = append(list, Refusal{limit, calls, has, limits})
		}
	}
	const adds = "writes that add data"
	add(room == wire.RoomNone, "MinFreeDisk", "all writes, new locks and new sessions", free, limits.MinFreeDisk)
	add(room == wire.RoomLow, "MinFreeDisk", adds, free, limits.MinFreeDisk)
	bytes := counts.Bytes + root.Promised()
	add(bytes >= limits.TotalBytes, "TotalBytes", adds, bytes, limits.TotalBytes)
	add(counts.Entries >= limits.Entries, "Entries", adds, int64(counts.Entries), int64(limits.Entries))
	add(l.locksFull, "Entries", "new locks", int64(counts.Locks), int64(limits.Entries))
	add(l.sessionsFull, "Sessions", "new sessions", int64(counts.Sessions), int64(limits.Sessions))
	add(l.waitersFull, "Waiters", "calls that would wait for a lock", int64(counts.Waiters), int64(limits.Waiters))
	return list
}
