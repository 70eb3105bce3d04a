package hour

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
)

// Event is one thing that happened. It takes eventBytes at most.
type Event struct {
	At                time.Time
	Lasted            time.Duration // so far, if it is Open
	Path, Who, Before string
	More              int32 // others of this Kind in the same minute, which have no Event of their own
	Locks             int32
	Kind              Kind
	Open              bool // it is still so
}

const (
	eventBytes = 256
	textMost   = 160 // of the three texts together; the rest is the struct
	nameMost   = 40
	// minuteMost is how many events of one Kind there are in a minute. A machine with a thousand sessions that dies is a few of
	// them, with a number.
	minuteMost = 4
)

// Events are the newest ones, in their order. All methods are safe for concurrent use.
type Events struct {
	most int

	mu   sync.Mutex
	list []Event
}

// Room reports whether an event of this kind can be added now. If not, it counts it at the last of the minute.
func (l *Events) Room(kind Kind) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.room(kind, time.Now())
}

func (l *Events) room(kind Kind, now time.Time) bool {
	var last *Event
	n := 0
	for i := len(l.list) - 1; i >= 0 && now.Sub(l.list[i].At) < time.Minute; i-- {
		if e := &l.list[i]; e.Kind == kind {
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

// Add adds an event that happens now. Names that are too long are cut in their middle.
func (l *Events) Add(e Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.add(e, time.Now())
}

func (l *Events) add(e Event, now time.Time) {
	e.At = now
	e.Who, e.Before = clip(e.Who, nameMost), clip(e.Before, nameMost)
	e.Path = clip(e.Path, textMost-len(e.Who)-len(e.Before))
	if len(l.list) == l.most {
		copy(l.list, l.list[1:])
		l.list = l.list[:l.most-1]
	}
	l.list = append(l.list, e)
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

// Lasts notes that something is so, and was for d: it adds an event that is Open, unless there is one.
func (l *Events) Lasts(e Event, d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if old := l.open(e.Kind, e.Who); old != nil {
		old.Lasted = now.Sub(old.At)
	} else if l.room(e.Kind, now) {
		e.Open, e.Lasted = true, d
		l.add(e, now)
		l.list[len(l.list)-1].At = now.Add(-d)
	}
}

// Ended notes that something is over that Lasts told of, if it did.
func (l *Events) Ended(kind Kind, who string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old := l.open(kind, who); old != nil {
		old.Open, old.Lasted = false, time.Since(old.At)
	}
}

func (l *Events) open(kind Kind, who string) *Event {
	for i := range l.list {
		if e := &l.list[i]; e.Open && e.Kind == kind && e.Who == clip(who, nameMost) {
			return e
		}
	}
	return nil
}

// LastHour gives what happened then, in its order, and and what ended in it.
func (l *Events) LastHour() []Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []Event
	for _, e := range l.list {
		if e.Open {
			e.Lasted = time.Since(e.At)
		}
		if time.Since(e.At)-e.Lasted < time.Hour {
			all = append(all, e)
		}
	}
	return all
}

const (
	cellEvents  = 64
	namedEvents = 192
)

// Log is what one node remembers. A node that was started again begins anew.
type Log struct {
	Began  time.Time
	Cell   Events // leaders of the cell, and silent members
	Named  Events // elections and sessions: apart, so that many of them push out nothing about the cell
	Writes Writes // while the node led the cell
}

// New begins a Log.
func New() *Log {
	l := &Log{Began: time.Now()}
	l.Cell.most, l.Named.most = cellEvents, namedEvents
	l.Writes.began = l.Began.Add(-time.Duration(l.Began.Nanosecond()) - time.Duration(l.Began.Second())*time.Second)
	return l
}
