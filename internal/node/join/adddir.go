package join

import (
	"fmt"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// A cell with an initial member that has a disk starts empty (step 3 in inherit.go). Beside a survivor,
// it would drop the keys, and grant locks within their lock-delays. So a node with Expect and an empty
// disk stays outside while a survivor has such a copy. It tells the replicas that it bootstraps no cell,
// so that they bootstrap without it, and it joins afterwards.

var errDirBesideSurvivor = fmt.Errorf("%w: this node has Dir, so a cell that it bootstraps would drop the keys and "+
	"locks that a replica has kept from the lost cell; "+cure.UnsetDir, fault.ErrNoLeader)

// checkMayAddDisk returns why a node with Expect and an empty disk stays outside, or nil. Only the response of a
// replica without a disk has that effect, so the rule never applies in a cell whose members all have disks.
func (s Planner) checkMayAddDisk(round map[string]PollResult) error {
	if !s.HasDisk || !s.bootstrapsByExpect() {
		return nil
	}
	var legacies []leadership.Legacy
	for _, h := range round {
		switch {
		case h.Err != nil || h.Cell != s.Cell:
		case h.Diskless:
			legacies = append(legacies, h.Legacy)
		case cellIDOf(h.FoundAnswer) != "" && h.Expect > 0:
			return nil // The cell has disks already.
		}
	}
	if hasNeededCopy(legacies) {
		return errDirBesideSurvivor
	}
	return nil
}
