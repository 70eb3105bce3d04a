package monitor

import (
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/state"
)

// Every visitor of the status page sees LockHistory. So an event there is shown only if everybody
// could read its path when it happened, and ever since. A check only at the time of showing would
// not be enough: a deleted directory has no access control lists any more, and those of its parent
// would apply.

// recordLockEvent adds e to LockHistory. e takes its path from about, an event of the batch. If e
// concerns no lock, about is nil, and e is shown only while the cell has no access control lists.
func (m *Monitor) recordLockEvent(b *member.Batch, about *state.Event, e Event) {
	if about == nil {
		e.hidden = b.After.Guarded()
	} else {
		e.Path, e.hidden = about.Path, !b.After.PublicEvent(about)
	}
	m.LockHistory.addEvent(e)
}

// HideUnreadable permanently hides the events at paths that not everybody may read in root. root is
// nil while the node is in no cell.
func (h *History) HideUnreadable(root *state.State) {
	if root == nil || !root.Guarded() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range h.events {
		e := &h.events[i]
		e.hidden = e.hidden || e.Path == "" || !root.Public(e.Path)
	}
}
