package monitor

import (
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/state"
)

// Anybody who sees the status page sees LockHistory. So an event there is shown only if everybody
// could read its path when it happened, and ever since. Asking only when the event is shown would
// not do: a deleted directory has no lists any more, and its parent's lists would answer.

// noteLockEvent adds e to LockHistory, with the path of about, an event of the batch. about is nil
// if e concerns no lock; then e is shown only while the cell has no access control lists.
func (m *Monitor) noteLockEvent(b *member.Batch, about *state.Event, e Event) {
	if about == nil {
		e.hidden = b.After.Guarded()
	} else {
		e.Path, e.hidden = about.Path, !b.After.PublicEvent(about)
	}
	m.LockHistory.add(e)
}

// HideUnreadable hides, for good, the events at paths that not everybody may read in root,
// which is nil while the node is in no cell.
func (h *History) HideUnreadable(root *state.State) {
	if root == nil || !root.Guarded() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range h.list {
		e := &h.list[i]
		e.hidden = e.hidden || e.Path == "" || !root.Public(e.Path)
	}
}
