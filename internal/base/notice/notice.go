// Package notice limits how often the log says a thing, so that repeated lines do not bury the important ones.
//
// A condition that lasts is a [State]. It is logged when it begins, after 1 and 10 minutes, each hour, and when it ends. A change, such
// as that of the cell leader, is logged each time, within a [Budget]. Every other message passes a [Limit], which lets the same line
// through once a minute and says how many it suppressed. The package itself writes no line.
package notice

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// burst is how many things may be told one right after the other. A failover is two; a member whose cable is loose is hundreds.
const burst = 6

// Budget allows a few at once and then one a minute. The zero value is full. It belongs to one goroutine.
type Budget struct {
	spent int
	since time.Time // since when spent has not become less
}

// Take reports whether something may be told at now.
func (b *Budget) Take(now time.Time) bool {
	if passed := int(now.Sub(b.since) / time.Minute); passed >= b.spent {
		b.spent, b.since = 0, now
	} else if passed > 0 {
		b.spent -= passed
		b.since = b.since.Add(time.Duration(passed) * time.Minute)
	}
	if b.spent == burst {
		return false
	}
	b.spent++
	return true
}

// State is one thing that lasts, like the silence of a member. Its owner looks at it now and then and says so. The zero value is
// one that has not begun. It belongs to one goroutine.
type State struct {
	told   bool
	lasted time.Duration
	next   time.Duration // when to tell of it again, by how long it has lasted
	budget Budget
}

// Lasts notes that the thing has lasted for d at now, and reports whether it is time to tell of that. One that comes and goes too
// often is told of later, if it still lasts then.
func (s *State) Lasts(now time.Time, d time.Duration) bool {
	s.lasted = d
	if s.told && d < s.next {
		return false
	}
	if !s.told && !s.budget.Take(now) {
		return false
	}
	s.told = true
	switch {
	case d < time.Minute:
		s.next = time.Minute
	case d < 10*time.Minute:
		s.next = 10 * time.Minute
	default:
		s.next = d.Truncate(time.Hour) + time.Hour
	}
	return true
}

// Ends notes that the thing is over, and reports whether to tell of that: only if its beginning was told.
func (s *State) Ends() bool {
	told := s.told
	s.told, s.lasted = false, 0
	return told
}

// For is how long the thing had lasted when it was looked at last; 0 if it does not.
func (s *State) For() time.Duration { return s.lasted }

// List sorts names, and joins the first most of them for a log line. It says how many it left out.
func List(names []string, most int) string {
	slices.Sort(names)
	if len(names) <= most {
		return strings.Join(names, " ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], " "), len(names)-most)
}
