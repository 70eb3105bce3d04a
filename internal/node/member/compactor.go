package member

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// compactor keeps the live log below Options.MaxLogBytes: at 85 % it takes a snapshot and lets raft drop what that
// covers, except the newest quarter, from which followers that lag a little catch up without a snapshot. When the log
// reaches the whole of it before that is done, this node's proposals wait.
type compactor struct {
	node       *Node
	wake       chan struct{}   // cap 1: the log has grown past the threshold
	low        chan struct{}   // cap 1: the disk has little room
	request    chan chan error // Node.Snapshot
	stay       atomic.Int64    // bytes of the entries that had to stay at the last compaction
	stateBytes int64           // bytes of the state at the last compaction; only run uses it
	rest       time.Time       // until then a disk with little room is left alone: the last snapshot for its sake failed; the same
}

const (
	// trailingMin entries stay behind a snapshot at least, however large they are. A deposed leader's log differs from
	// the cell's in at most entriesInFlight entries, the term's no-op, its barrier and one configuration. With more
	// trailing entries than that a new leader's snapshot is always above everything that such a node has, which is what
	// keeps hashicorp/raft 697, a node that installs the same snapshot for ever, from arising. So many of the newest stay;
	// what was written beside the snapshot is among them, and raftLog keeps trailingFloor of those below it.
	trailingMin = 256
	// trailingFloor is trailingMin where entries are so large that trailingMin of them alone would fill the log.
	trailingFloor = 4 * (entriesInFlight + 3)
)

func newCompactor(n *Node) *compactor {
	return &compactor{node: n, wake: make(chan struct{}, 1), low: make(chan struct{}, 1), request: make(chan chan error), stateBytes: math.MaxInt64}
}

// threshold is how large the log may grow before it is compacted: 85 % of MaxLogBytes, or, where the few entries that must
// stay are larger than half of that, in proportion to them. Else each batch would take another snapshot.
func (c *compactor) threshold() int64 {
	return max(c.node.opts.MaxLogBytes/100*85, c.stay.Load()/10*17)
}

// grew is called by the fsm after each batch. It never blocks.
func (c *compactor) grew() {
	size := c.node.store.LogBytes()
	if size < c.threshold() {
		return
	}
	life.Wake(c.wake)
}

// run takes one snapshot at a time.
func (c *compactor) run() {
	n := c.node
	rests := pace.Pause{Min: time.Second, Max: time.Minute}
	for {
		var reply chan error
		select {
		case <-c.low:
			if time.Now().Before(c.rest) {
				continue
			}
			if !c.relieves() {
				continue
			}
		case <-c.wake:
			if n.store.LogBytes() < c.threshold() {
				continue
			}
		case reply = <-c.request:
		case <-n.Life().Done():
			return
		}
		size := n.root.Load().Counts().Bytes
		err := c.compact()
		if err == nil {
			c.stateBytes = size
			rests.Reset()
		} else {
			c.rest = time.Now().Add(rests.Next())
		}
		if reply != nil {
			reply <- err // cap 1
		} else if err != nil && n.Life().Err() == nil {
			n.log.Warn("snapshot failed; the log grows until one succeeds", "err", err, "bytes", n.store.LogBytes())
			select { // the next batch wakes us, but not at once
			case <-time.After(time.Second):
			case <-n.Life().Done():
				return
			}
		}
	}
}

// relieves reports whether a snapshot gives back disk space that is needed: of a state that has become smaller. Without it a cell
// that has filled its own disks would refuse to grow for ever: what was deleted stands in the snapshots, and the log does not grow
// either. Each snapshot takes an eighth less than the one before, so they come to an end.
func (c *compactor) relieves() bool {
	return c.node.space.left() != wire.RoomEnough && c.node.root.Load().Counts().Bytes < c.stateBytes/8*7
}

// compact takes a snapshot and drops what it covers.
func (c *compactor) compact() error {
	n := c.node
	r := n.raft.Load()
	keep := max(trailingFloor, min(trailingMin, n.store.Trailing(n.opts.MaxLogBytes/2)), n.store.Trailing(n.opts.MaxLogBytes/4))
	n.reloadRaft(func(c *raft.ReloadableConfig) { c.TrailingLogs = keep })
	f := r.Snapshot()
	done := make(chan error, 1)
	if !n.TryGo(func() { done <- n.awaitFuture(f) }) {
		return n.StopCause()
	}
	// While the snapshot is written the log may reach its limit. Only this node's own proposals wait then; what a
	// leader sends is always taken.
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	full := false
	defer func() {
		if full {
			n.proposer.setLogFull(false)
		}
	}()
	for {
		select {
		case err := <-done:
			if errors.Is(err, raft.ErrNothingNewToSnapshot) {
				err = nil
			}
			if err == nil {
				c.stay.Store(n.store.NewestBytes(max(trailingFloor, int(n.owed()))))
			}
			return err
		case <-tick.C:
			if over := n.store.LogBytes() >= max(n.opts.MaxLogBytes, c.threshold()/85*100); over != full {
				full = over
				n.proposer.setLogFull(over)
			}
		case <-n.Life().Done():
			return n.StopCause()
		}
	}
}

// owed gives how many of the newest entries a member needs that was sent a snapshot and catches up now. A snapshot can take longer
// over a slow line than the log lives: without the entries behind it the next one would follow, for ever. But where they are more
// than the snapshot itself, the next one is cheaper, and while the disk has little room nobody is waited for.
func (n *Node) owed() (entries uint64) {
	last, err := n.store.Logs().LastIndex()
	if err != nil || n.space.left() != wire.RoomEnough {
		return 0
	}
	for _, m := range n.transport.CatchingUp() {
		needs := last - min(m.Has, last) + 1 // requests name the entry before their first
		if needs <= n.store.Trailing(m.Bytes) {
			entries = max(entries, needs)
		}
	}
	return entries
}

// Compact takes a snapshot now, and drops what it covers from the log.
func (n *Node) Compact(ctx context.Context) error {
	// A select takes any case that is ready.
	if err := rule.Ended(ctx); err != nil {
		return err
	}
	if n.Stopped() {
		return n.StopCause()
	}
	request := n.compactor.request // taken once the compactor runs
	reply := make(chan error, 1)
	for {
		select {
		case request <- reply:
			request = nil
		case err := <-reply:
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-n.Halted():
			return n.StopCause()
		}
	}
}
