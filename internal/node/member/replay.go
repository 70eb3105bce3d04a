package member

import (
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/state"
)

// A restart executes every entry after the newest snapshot again, and so does a new member. That
// time depends on the number of entries, commands and events, and hardly on their bytes. So a node
// with a disk takes an early snapshot when there is much to replay, long before its log is full.
//
// Work is counted in commands and events, each of which takes about 2 µs to replay.
const (
	// workPerEntry is the work of an entry beside its commands. Raft reads it twice from log.db.
	workPerEntry = 16
	// earlyWorkMin is the work at which a small state gets an early snapshot.
	earlyWorkMin = 80_000
	// earlyWorkPerKey makes a larger state wait for more work, for each key or each KiB. A snapshot
	// writes the whole state, and that should stay a small part of what the node writes.
	earlyWorkPerKey = 64

	// After a snapshot, the next early one waits earlyPauseFactor times as long as that snapshot
	// took, up to earlyPauseMax. So snapshots delay few of the writes of a saturated node.
	earlyPauseFactor = 100
	earlyPauseMax    = 3 * time.Second

	// replayingEntries is how many committed entries must wait for a node to count as catching up.
	replayingEntries = 16
)

// replayMeter measures what a restart would replay. It is not stored, because the replay after a
// restart counts the same work again.
type replayMeter struct {
	applied atomic.Int64 // work that this process has applied
	covered atomic.Int64 // the part of applied that the newest snapshot covers
}

// CountCommands tells the node that the state machine executes an entry with so many commands. The
// state cannot tell, because a command that fails leaves no trace there.
func (n *Node) CountCommands(commands int) { n.compactor.replay.applied.Add(int64(commands)) }

// countBatch counts the entries and the events of a batch.
func (m *replayMeter) countBatch(before, after *state.State, events int) {
	m.applied.Add(workPerEntry*int64(after.Index()-before.Index()) + int64(events))
}

// wantsEarlySnapshot reports whether a restart would spend much longer on the log than on the
// snapshot. A node that catches up waits until it is done. Its snapshot would be outdated at once,
// and raft refuses a snapshot below a committed change of members.
func (c *compactor) wantsEarlySnapshot() bool {
	n := c.node
	work := c.replay.applied.Load() - c.replay.covered.Load()
	if work < earlyWorkMin || n.store.Volatile() {
		return false
	}
	r, root := n.raft.Load(), n.root.Load()
	counts := root.Counts()
	keys := max(int64(counts.Entries+counts.Sessions+counts.Locks), counts.Bytes>>10)
	return work >= earlyWorkPerKey*keys && r != nil && r.CommitIndex() < root.Index()+replayingEntries
}
