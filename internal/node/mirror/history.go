package mirror

import (
	"sync/atomic"

	"github.com/chubbygo/chubby/internal/state"
)

// history tracks the changes since a state of this replica. Each replica that may soon save keeps two, so that one begins
// before the last save.
//
// Without a history, a new Raft leader reads all pieces before its first save, and the writes wait for that. It is
// quick for 10 MB in a nearby database. But 100 MB in a bucket take longer than Close may wait, and each step of a
// rolling update would pay it.
type history struct {
	since   position
	until   position // if not zero, the history has left its cell there, and has continued with another incarnation's state
	changes *state.Changes
}

// Past passes a history on to a node's next incarnation. The zero value has none.
type Past struct{ history atomic.Pointer[history] }

// PassOnHistory leaves the next incarnation the history up to root, which is the last state of this one. So a survivor
// that continues the cell need not read the pieces. Call it when the incarnation's goroutines have ended.
func (m *Mirror) PassOnHistory(root *state.State) {
	for _, h := range m.history { // The older one comes last, and wins.
		if h.changes != nil && h.until == (position{}) && h.since.Epoch == root.Epoch() {
			h.changes.Advance(root)
			m.config.Past.history.Store(&history{h.since, positionOf(root), h.changes})
		}
	}
}

// takePast returns a history that begins before this incarnation, or nil. A state that the bootstrap has loaded is the
// saved one, so it is the best beginning.
func (m *Mirror) takePast() *history {
	past := m.config.Past.history.Swap(nil)
	if loaded := m.loaded.Swap(nil); loaded != nil {
		return &history{positionOf(loaded), positionOf(loaded), state.NewChanges(loaded)}
	}
	return past
}

func (m *Mirror) keepHistory(v View) {
	h := &m.history
	if v.Root == nil {
		*h = [2]history{}
		return
	}
	if v.HasLeader && !v.Votes && !v.WantsVote && (len(v.Voters) > 1 || m.config.Lease == nil) {
		*h = [2]history{}
		m.takePast()
		return
	}
	if h[0].changes == nil || !m.progress.checkpoint().isBefore(h[0].since) {
		h[0], h[1] = history{since: positionOf(v.Root), changes: state.NewChanges(v.Root)}, h[0]
	}
	if v.CellID != "" {
		if past := m.takePast(); past != nil {
			past.changes.AdvanceByValue(v.Root)
			h[1] = *past
		}
	}
	for _, each := range h {
		if each.changes != nil {
			each.changes.Advance(v.Root)
		}
	}
}

// covers reports whether h has each key that differs from what the list of s rests on, apart from the keys
// in s itself and in newer pieces. Nothing can rest on a backup that the next save replaces.
func (h history) covers(s saved) bool {
	switch {
	case h.changes == nil, s.newest().isBefore(h.since):
		return false
	case h.until != position{} && h.until.isBefore(s.newest().position): // The history has not passed through that state.
		return false
	}
	return !s.list().OnCopy || !h.since.isBefore(s.copy.position) && !s.needsCopy()
}
