package member

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

const (
	// spaceReserve is kept for the commands that free space. Below Limits.MinFreeDisk nothing is added, and
	// below spaceReserve only raft itself writes.
	spaceReserve = 8 << 20
	spaceEvery   = time.Second // between two looks at the disk
	// refusalStays is for how long a limit must be reached before the node says that it refuses calls, if it has refused none: a
	// crowd that fills a limit for a moment is no reason to take a node out of service, or to wake anybody.
	refusalStays = 5 * time.Second
)

// diskSpace watches the free space on the disk of a node's directory. A cell leader with too little refuses commands, and hands over to
// a voter that has room. Voters report their room in their answers to confirm rounds.
type diskSpace struct {
	node *Node
	free func() (int64, error) // nil: nothing to watch
	room atomic.Int32
	last atomic.Int64 // what free gave last; -1 = nothing yet

	reached atomic.Int64 // Clock.Mono since when a limit is reached; 0 = none is
	refused atomic.Bool  // a call was refused since
}

func newDiskSpace(n *Node) *diskSpace {
	s := &diskSpace{node: n, free: n.opts.Free}
	s.last.Store(-1)
	if s.free != nil {
		s.look()
	}
	return s
}

func (s *diskSpace) left() wire.Room { return wire.Room(s.room.Load()) }

// DiskFree gives how many bytes are free on the disk of this node's directory, by the last look; -1 = that is not known.
func (n *Node) DiskFree() int64 { return n.space.last.Load() }

// Refusals says what this node refuses as the cell leader, or would refuse if it were that.
func (n *Node) Refusals() []leadership.Refusal {
	s, root, now := n.space, n.root.Load(), int64(n.clock.Mono())
	if root == nil {
		return nil // it waits for its cell
	}
	list := leadership.Refusals(&n.opts.Limits, root, s.left(), n.DiskFree())
	if len(list) == 0 {
		s.reached.Store(0)
		s.refused.Store(false)
		return nil
	}
	s.reached.CompareAndSwap(0, now)
	if !s.refused.Load() && now-s.reached.Load() < int64(refusalStays) {
		return nil
	}
	return list
}

// run looks at the disk until the node stops.
func (s *diskSpace) run() {
	if s.free == nil {
		return
	}
	tick := time.NewTicker(pace.Together(spaceEvery))
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			tick.Reset(pace.Together(spaceEvery))
		case <-s.node.Life().Done():
			return
		}
		s.look()
		s.node.Refusals() // notes since when
	}
}

// look asks the disk once. If that fails, the last result stays.
func (s *diskSpace) look() {
	free, err := s.free()
	floor, now := s.node.opts.Limits.MinFreeDisk, wire.RoomEnough // a negative floor is none
	if err != nil {
		if floor >= 0 && !errors.Is(err, errors.ErrUnsupported) {
			s.node.log.Warn("free disk space is not known", "err", err)
		}
		return
	}
	s.last.Store(free)
	switch {
	case free < min(spaceReserve, floor):
		now = wire.RoomNone
	case free < floor:
		now = wire.RoomLow
	}
	if now != wire.RoomEnough {
		life.Wake(s.node.compactor.low)
	}
	switch before := wire.Room(s.room.Swap(int32(now))); {
	case before == now:
	case now == wire.RoomEnough:
		s.node.log.Info("there is disk space again", "free", free)
	default:
		s.node.log.Warn("little disk space: nothing is added", "free", free, "floor", floor, "even deletes are refused", now == wire.RoomNone)
	}
}
