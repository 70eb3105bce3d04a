package monitor

import (
	"strings"
	"sync"
	"time"
	"unicode/utf8"
)

// Kind is what happened.
type Kind uint8

// What is remembered, and what the fields of an Event mean then.
const (
	Led        Kind = iota + 1 // Who leads the cell after Before; nobody did for Lasted
	Leaderless                 // nobody leads the cell; Before did
	Silent                     // the member Who does not answer the cell leader
	Expired                    // the session Who ended with its lease, and with it the lock at Path and Locks-1 others
	Elected                    // Who leads at Path, after Before if that is not ""
	Crashed                    // as Expired, but the session ended because its process had
)

// Event is one thing that happened. As LastHour returns it, it takes eventBytes at most.
type Event struct {
	At                time.Time
	Lasted            time.Duration // so far, if it is Open
	Path, Who, Before string
	More              int32 // others of this Kind in the same minute, which have no Event of their own
	Locks             int32
	Kind              Kind
	Open              bool // it is still so
	hidden            bool // access control lists hide its names; see hidden.go
}

const (
	eventBytes = 256
	textMost   = 160 // of the three texts together; the rest is the struct
	nameMost   = 40
	// minuteMost is how many events of one Kind there are in a minute. If a machine with a thousand sessions dies, the history
	// gets a few events and a number.
	minuteMost = 4
)

// History keeps the newest events, the oldest first. However much happens, the histories of a
// Monitor take about 70 KiB together, and the whole path of each event.
type History struct {
	most int

	mu   sync.Mutex
	list []Event
}

// room reports whether an event of this kind may be added now. If not, it counts the event in More of the last one.
func (h *History) room(kind Kind) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.roomLocked(kind, time.Now())
}

func (h *History) roomLocked(kind Kind, now time.Time) bool {
	var last *Event
	n := 0
	for i := len(h.list) - 1; i >= 0 && now.Sub(h.list[i].At) < time.Minute; i-- {
		if e := &h.list[i]; e.Kind == kind {
			if last == nil {
				last = e
			}
			n++
		}
	}
	if n < minuteMost {
		return true
	}
	last.More++
	return false
}

// add adds an event that happens now. Names that are too long are cut in their middle.
func (h *History) add(e Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addLocked(e, time.Now())
}

func (h *History) addLocked(e Event, at time.Time) {
	e.At = at
	e.Who, e.Before = clip(e.Who, nameMost), clip(e.Before, nameMost)
	e.Path = strings.Clone(e.Path) // whole, because access control lists are asked about it
	if len(h.list) == h.most {
		copy(h.list, h.list[1:])
		h.list = h.list[:h.most-1]
	}
	h.list = append(h.list, e)
}

// clip gives a copy of s with most bytes at most: s may be a piece of something large, and both of its ends tell it from others.
func clip(s string, most int) string {
	if len(s) <= most {
		return strings.Clone(s)
	}
	const cut = "…"
	head, tail := (most-len(cut))/2, len(s)-(most-len(cut)+1)/2
	for head > 0 && !utf8.RuneStart(s[head]) {
		head--
	}
	for tail < len(s) && !utf8.RuneStart(s[tail]) {
		tail++
	}
	return s[:head] + cut + s[tail:]
}

// lasts notes that something has been so for d. It adds an event that is Open, unless there is one.
func (h *History) lasts(e Event, d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if now := time.Now(); h.open(e.Kind, e.Who) == nil && h.roomLocked(e.Kind, now) {
		e.Open = true
		h.addLocked(e, now.Add(-d))
	}
}

// ended closes the event that lasts has added, if there is one.
func (h *History) ended(kind Kind, who string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if old := h.open(kind, who); old != nil {
		old.Open, old.Lasted = false, time.Since(old.At)
	}
}

func (h *History) open(kind Kind, who string) *Event {
	for i := range h.list {
		if e := &h.list[i]; e.Open && e.Kind == kind && e.Who == clip(who, nameMost) {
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
	for _, e := range h.list {
		if e.Open {
			e.Lasted = time.Since(e.At)
		}
		if !e.hidden && time.Since(e.At)-e.Lasted < time.Hour {
			e.Path = clip(e.Path, textMost-len(e.Who)-len(e.Before))
			all = append(all, e)
		}
	}
	return all
}
