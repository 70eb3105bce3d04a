package leadership

import (
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
)

// Refusal is chubby.Refusal, which explains it.
type Refusal struct {
	Limit     string
	Calls     string
	Has, Most int64
}

// Refusals says what a leader with these limits refuses, and why, in the words of people: Entry.Admit refuses the same. That one
// directory has as many entries as it may is not among them, because it says nothing of other calls. free is what the disk has left.
func Refusals(most *rule.Limits, root *state.State, room wire.Room, free int64) (list []Refusal) {
	l, counts := limitsOf(most, root, room), root.Counts()
	if !l.reached {
		return nil
	}
	add := func(reached bool, limit, calls string, has, most int64) {
		if reached {
			list = append(list, Refusal{limit, calls, has, most})
		}
	}
	const adds = "writes that add data"
	add(room == wire.RoomNone, "MinFreeDisk", "all writes, new locks and new sessions", free, most.MinFreeDisk)
	add(room == wire.RoomLow, "MinFreeDisk", adds, free, most.MinFreeDisk)
	add(counts.Bytes+root.Promised() >= most.TotalBytes, "TotalBytes", adds, counts.Bytes+root.Promised(), most.TotalBytes)
	add(counts.Entries >= most.Entries, "Entries", adds, int64(counts.Entries), int64(most.Entries))
	add(l.locks, "Entries", "new locks", int64(counts.Locks), int64(most.Entries))
	add(l.sessions, "Sessions", "new sessions", int64(counts.Sessions), int64(most.Sessions))
	add(l.waiters, "Waiters", "calls that would wait for a lock", int64(counts.Waiters), int64(most.Waiters))
	return list
}
