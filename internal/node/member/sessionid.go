package member

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/sony/sonyflake/v2"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/state/command"
)

// sessionIDs makes the ids of this node's sessions: sonyflake's time, sequence and machine, where the machine is the
// slot that the cell gave this node. Unlike an address, a slot is never shared by two nodes. The cell refuses an id
// that is not above all ids that the slot had before, and names that floor; so a clock that went back costs an attempt
// and never an id used twice.
type sessionIDs struct {
	mu   sync.Mutex
	last uint64
}

const slotBits = 16

// next returns an id above all that it returned before and above the floor.
func (s *sessionIDs) next(slot uint32, now time.Time) (uint64, error) {
	machine := func() (int, error) { return int(slot), nil }
	// Before 1970, where a machine without a clock of its own starts.
	flake, err := sonyflake.New(sonyflake.Settings{StartTime: time.Unix(-1, 0), MachineID: machine})
	if err != nil {
		return 0, fmt.Errorf("session id: %w", err)
	}
	// NextID would sleep when the clock went back or the numbers of its 10 ms are used up.
	id, err := flake.Compose(now, 0, int(slot))
	if err != nil {
		return 0, fmt.Errorf("session id: the clock of this machine shows %v: %w", now, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// The step keeps the machine bits: ids of one slot differ in what stands above them.
	s.last = max(uint64(id), s.last+1<<slotBits)
	return s.last, nil
}

// raise makes the next id greater than floor.
func (s *sessionIDs) raise(floor uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last = max(s.last, floor)
}

// slot asks the cell, once, for this node's slot.
func (n *Node) slot(ctx context.Context) (uint32, error) {
	if s := n.slotKnown.Load(); s != 0 {
		return uint32(s - 1), nil
	}
	r, err := n.ProposeCounted(ctx, command.Append(nil, &command.Command{Kind: command.KindAssignSlot, Node: string(n.server)}), false)
	if err != nil {
		return 0, err
	}
	if r.Code != command.OK {
		return 0, rule.CodeError(r.Code)
	}
	n.slotKnown.Store(uint64(r.Slot) + 1)
	return r.Slot, nil
}
