package member

import (
	"fmt"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/leadership"
	"github.com/chubbygo/chubby/internal/notice"
	"github.com/chubbygo/chubby/internal/state"
)

// ended is a batch of events in which sessions ended because their leases had run out, and the state before and after it.
type ended struct {
	before, after *state.State
	events        []state.Event
}

const (
	// obituaryMost is of how many sessions that ended at once each has a line.
	obituaryMost = 5
	pathsMost    = 3
)

// passed notes what the state machine did, on the leader. It is called where entries are executed and takes no time.
func (s *story) passed(before, after *state.State, events []state.Event) {
	for i := range events {
		if events[i].Expired {
			select {
			case s.ended <- ended{before, after, slices.Clone(events)}:
			default:
			}
			return
		}
	}
}

// obituary tells whose sessions ran out, what they held, and who has that now.
func (s *story) obituary(e ended) {
	log := s.node.log // limited: a client that is cut off again and again loses a session each time
	told, all := 0, 0
	for i := range e.events {
		if !e.events[i].Expired {
			continue
		}
		if all++; told == obituaryMost {
			continue
		}
		told++
		v, ok := e.before.Session(e.events[i].Session)
		if !ok { // opened in this batch
			continue
		}
		attrs := []any{"name", v.Name, "silent", round(leadership.Silence(v.Lease))}
		if v.Name == "" {
			attrs[1] = fmt.Sprintf("%s, session %d", v.Principal, v.ID)
		}
		paths, next := e.estate(v.ID)
		if n := len(paths); n > pathsMost {
			paths = append(paths[:pathsMost:pathsMost], fmt.Sprintf("and %d more", n-pathsMost))
		}
		if len(paths) > 0 {
			attrs = append(attrs, "locks", strings.Join(paths, " "))
		}
		if next != "" {
			attrs = append(attrs, "next", next)
		}
		log.Warn("session expired", attrs...)
	}
	if all > told {
		notice.Unlimited(log).Warn("sessions expired", "more", all-told)
	}
}

// estate gives the locks that the session held, and who has the first of them that went on at once.
func (e *ended) estate(session uint64) (paths []string, next string) {
	for i := range e.events {
		if ev := &e.events[i]; ev.Kind == state.LockReleased && ev.Session == session {
			paths = append(paths, ev.Path)
			if l := e.after.Lock(ev.Path); next == "" && len(l.Holders) > 0 && l.Generation > ev.Generation {
				next = l.Holders[0].Name
			}
		}
	}
	slices.Sort(paths)
	return paths, next
}
