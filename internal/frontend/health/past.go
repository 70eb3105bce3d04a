package health

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
)

// Past says what happened, in one line that is safe to show.
func Past(e chubby.PastEvent) string {
	who, before, path := Plain(e.Who), Plain(e.Before), Plain(e.Path)
	if who == "" {
		who = "somebody without a name"
	}
	var text string
	switch e.Kind {
	case chubby.PastLeader:
		text = who + " leads the cell"
		if before != "" && before != who {
			text += " after " + before
		}
		if e.Lasted >= 10*time.Millisecond {
			text += "; nobody led for " + Brief(e.Lasted)
		}
	case chubby.PastNoLeader:
		if text = "nobody led the cell for "; e.Open {
			text = "nobody has led the cell for "
		}
		text += Brief(e.Lasted)
	case chubby.PastSilent:
		if text = who + " was silent for "; e.Open {
			text = who + " has been silent for "
		}
		text += Brief(e.Lasted)
	case chubby.PastElected:
		if text = path + ": " + who + " leads"; before != "" {
			text = path + " passed from " + before + " to " + who
		}
	case chubby.PastExpired, chubby.PastCrashed:
		text = "the session of " + who + " expired"
		if e.Kind == chubby.PastCrashed {
			text = "the process of " + who + " ended"
		}
		if path != "" {
			text += ", which held " + path
		}
		if e.Locks > 1 {
			text += " and " + plural(e.Locks-1, "more lock", "more locks")
		}
	default: // of a newer release
		text = strings.TrimSpace(Plain(string(e.Kind)) + " " + who + " " + path)
	}
	if e.More > 0 {
		text += fmt.Sprintf("; and %d more like this", e.More)
	}
	return text
}

// Brief gives a time as people say it: 1.2s, 9s, 3m20s, 5d4h.
func Brief(d time.Duration) string {
	if d >= time.Second && d < 10*time.Second && d%time.Second >= 100*time.Millisecond {
		return fmt.Sprintf("%.1fs", d.Truncate(100*time.Millisecond).Seconds())
	}
	return span(d)
}

// Size gives a number of bytes as people say it.
func Size(n int64) string { return size(n) }

// Held says for how long something has been so, "" if nothing is known. With atLeast it may be much longer.
func Held(d time.Duration, atLeast bool) string {
	switch {
	case atLeast && d < time.Second:
		return ""
	case atLeast:
		return "over " + span(d)
	}
	return span(d)
}

// StandBy says how many wait to lead.
func StandBy(n int) string {
	if n == 0 {
		return "nobody stands by"
	}
	return plural(n, "stands by", "stand by")
}

// Holder says who holds a lock.
func Holder(l *chubby.HeldLock) string {
	var names []string
	for _, h := range l.Holders {
		name := Plain(h.Name)
		if name == "" {
			name = fmt.Sprint("session ", uint64(h.Session))
		}
		names = append(names, name)
	}
	text := strings.Join(names, ", ")
	switch {
	case l.Delayed:
		return "nobody yet, in its lock-delay"
	case len(names) == 0:
		return "nobody"
	case l.More > 0:
		text += fmt.Sprintf(" and %d more", l.More)
	}
	if l.Mode == chubby.Shared {
		text += ", shared"
	}
	return text
}

// LastHour joins what members remember with what one of them has told in an Overview, the oldest first. Each that led the cell knows who was
// silent then. Who led knows best that has run longest: its Status comes, too, nil if none has anything.
func LastHour(answers []chubby.Probed, named []chubby.PastEvent) (events []chubby.PastEvent, longest *chubby.Status) {
	for i := range answers {
		s := &answers[i].Status
		if answers[i].Err != nil || s.Began.IsZero() { // silent, or of an older release
			continue
		}
		if longest == nil || s.Began.Before(longest.Began) {
			longest = s
		}
		for _, e := range s.Past {
			if e.Kind == chubby.PastSilent {
				events = append(events, e)
			}
		}
	}
	if longest != nil {
		for _, e := range longest.Past {
			if e.Kind != chubby.PastSilent {
				events = append(events, e)
			}
		}
	}
	events = append(events, named...)
	slices.SortStableFunc(events, func(a, b chubby.PastEvent) int { return a.Time.Compare(b.Time) })
	return events, longest
}
