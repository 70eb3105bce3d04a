package monitor

import (
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"
)

// Kind is the type of an Event.
type Kind uint8

// The kinds of events, and the meaning of an Event's fields for each kind.
const (
	// Led means that the member in Who became Raft leader after the member in Before. Lasted is how
	// long the cell had no leader.
	Led Kind = iota + 1
	// Leaderless means that the cell has no leader. Before is its last leader.
	Leaderless
	// Silent means that the member in Who does not respond to the Raft leader.
	Silent
	// Expired means that the lease of the session in Who ran out. Locks is the number of locks that
	// the session lost, and Path is the first of them.
	Expired
	// Elected means that the session in Who won the election at Path. Before is the previous
	// winner, or "".
	Elected
	// Crashed is like Expired, but the session ended because its process had exited.
	Crashed
)

// Event is an entry of a History. An Event that LastHour returns takes at most 256 bytes.
type Event struct {
	At                time.Time
	Lasted            time.Duration // for an Open event, the duration so far
	Path, Who, Before string
	More              int32 // further events of this Kind in the same minute, only counted
	Locks             int32
	Kind              Kind
	Open              bool // the condition still lasts
	hidden            bool // access control lists hide the event's names; see hidden.go
}

const (
	maxTextBytes = 160 // for Path, Who and Before together; the struct takes the rest
	maxNameBytes = 40
	// maxEventsPerMinute is how many events of one Kind a History records in a minute. If a machine
	// with a thousand sessions dies, the history gets a few events and a count.
	maxEventsPerMinute = 4
)

// History keeps the newest events, the oldest first. However much happens, the histories of a
// Monitor take about 70 KiB together, and the whole path of each event.
type History struct {
	maxEvents int

	mu      sync.Mutex
	events  []Event
	counted []Event // conditions that were counted in a More, until they end
}

// admitEvent reports whether an event of this kind may be added now. If not, it counts the event in
// the field More of the newest event of this kind.
func (h *History) admitEvent(kind Kind) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.admitEventLocked(kind, time.Now(), true)
}

func (h *History) admitEventLocked(kind Kind, now time.Time, isNew bool) bool {
	var last *Event
	n := 0
	for i := len(h.events) - 1; i >= 0 && now.Sub(h.events[i].At) < time.Minute; i-- {
		if e := &h.events[i]; e.Kind == kind {
			if last == nil {
				last = e
			}
			n++
		}
	}
	if n < maxEventsPerMinute {
		return true
	}
	if isNew {
		last.More++
	}
	return false
}

// addEvent adds an event that happens now. It shortens names that are too long.
func (h *History) addEvent(e Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addEventLocked(e, time.Now())
}

func (h *History) addEventLocked(e Event, at time.Time) {
	e.At = at
	e.Who, e.Before = shortenMiddle(e.Who, maxNameBytes), shortenMiddle(e.Before, maxNameBytes)
	e.Path = strings.Clone(e.Path) // Keep the whole path, to check it against access control lists.
	if len(h.events) == h.maxEvents {
		copy(h.events, h.events[1:])
		h.events = h.events[:h.maxEvents-1]
	}
	h.events = append(h.events, e)
}

// shortenMiddle returns a copy of s with at most maxBytes. It cuts out the middle, because both
// ends help to tell names apart. It always copies, because s may be a slice of a large string.
func shortenMiddle(s string, maxBytes int) string {
	if len(s) <= maxBytes {
		return strings.Clone(s)
	}
	const cut = "…"
	head, tail := (maxBytes-len(cut))/2, len(s)-(maxBytes-len(cut)+1)/2
	for head > 0 && !utf8.RuneStart(s[head]) {
		head--
	}
	for tail < len(s) && !utf8.RuneStart(s[tail]) {
		tail++
	}
	return s[:head] + cut + s[tail:]
}

// beginOpenEvent records a condition that has lasted for d, as an Open event. It does nothing if
// the history has this Open event already. Callers repeat the call while the condition lasts.
func (h *History) beginOpenEvent(e Event, d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now, isNew := time.Now(), !slices.Contains(h.counted, e)
	switch {
	case h.findOpenEvent(e.Kind, e.Who) != nil:
	case h.admitEventLocked(e.Kind, now, isNew):
		e.Open = true
		h.addEventLocked(e, now.Add(-d))
	case isNew:
		h.counted = append(h.counted, e)
	}
}

// endOpenEvent closes the event that beginOpenEvent added, if there is one.
func (h *History) endOpenEvent(kind Kind, who string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.counted = slices.DeleteFunc(h.counted, func(e Event) bool { return e.Kind == kind && e.Who == who })
	if old := h.findOpenEvent(kind, who); old != nil {
		old.Open, old.Lasted = false, time.Since(old.At)
	}
}

// endOpenEvents closes all Open events of one kind.
func (h *History) endOpenEvents(kind Kind) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.counted = slices.DeleteFunc(h.counted, func(e Event) bool { return e.Kind == kind })
	for i := range h.events {
		if e := &h.events[i]; e.Open && e.Kind == kind {
			e.Open, e.Lasted = false, time.Since(e.At)
		}
	}
}

func (h *History) findOpenEvent(kind Kind, who string) *Event {
	for i := range h.events {
		if e := &h.events[i]; e.Open && e.Kind == kind && e.Who == shortenMiddle(who, maxNameBytes) {
			return e
		}
	}
	return nil
}

// LastHour returns the events that happened or ended in the last hour, or still last. It leaves
// hidden events out, and cuts long paths in their middle.
func (h *History) LastHour() []Event {
	h.mu.Lock()
	defer h.mu.Unlock()
	var all []Event
	for _, e := range h.events {
		if e.Open {
			e.Lasted = time.Since(e.At)
		}
		if !e.hidden && time.Since(e.At)-e.Lasted < time.Hour {
			e.Path = shortenMiddle(e.Path, maxTextBytes-len(e.Who)-len(e.Before))
			all = append(all, e)
		}
	}
	return all
}
