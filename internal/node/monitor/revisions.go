package monitor

import (
	"sort"
	"sync"
	"time"
)

// revisionTimes remembers about when the cell reached its revisions. The state has no clock, so only this lets a node say how long a
// lock has been held. Times are of Clock.Boot. Older times are thinned out: an answer is wrong by a small part of its age.
type revisionTimes struct {
	mu    sync.Mutex
	notes []note // revisions and times ascend
}

// note says that the cell was at a revision from first to last.
type note struct {
	revision    uint64
	first, last time.Duration
}

const (
	// currentAge is the greatest Age at which a node counts as keeping up with the cell.
	currentAge = 5 * checkEvery
	notesMost  = 1024
	// notePart is which part of its age a time may be wrong by, after others between were forgotten.
	notePart = 16
)

// add notes that the cell is at a revision now.
func (r *revisionTimes) add(revision uint64, now time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := len(r.notes); n > 0 && r.notes[n-1].revision == revision {
		r.notes[n-1].last = now
		return
	}
	r.notes = append(r.notes, note{revision, now, now})
	if len(r.notes) > notesMost {
		r.notes = thinned(r.notes, now)
	}
}

// thinned leaves out notes whose neighbours lie close together for their age.
func thinned(notes []note, now time.Duration) []note {
	kept := notes[:1]
	for i := 1; i < len(notes)-1; i++ {
		if next := notes[i+1].first; next-kept[len(kept)-1].last > (now-next)/notePart {
			kept = append(kept, notes[i])
		}
	}
	return append(kept, notes[len(notes)-1])
}

// since tells about how long ago a revision was reached. atLeast says that it may be much longer.
func (r *revisionTimes) since(revision uint64, now time.Duration) (ago time.Duration, atLeast bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	notes := r.notes
	i := sort.Search(len(notes), func(i int) bool { return notes[i].revision >= revision })
	switch {
	case len(notes) == 0:
		return 0, true
	case i == 0:
		return max(now-notes[0].first, 0), true
	case i < len(notes):
		ago = max(now-notes[i].first, 0)
	}
	longest := now - notes[i-1].last
	return ago, longest-ago > max(2*ago/notePart, time.Minute)
}
