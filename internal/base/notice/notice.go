// Package notice limits how often the log says a thing, so that repeated lines do not bury the
// important ones.
//
// A condition that lasts is a [Condition]. It is logged when it begins, after 1 and 10 minutes,
// each hour, and when it ends. A change, such as that of the Raft leader, is logged each time,
// within a [Budget]. Every other message passes a [Limit], which lets the same line through once a
// minute and says how many it suppressed. The package itself writes no line.
package notice

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// budgetBurst is how many log lines a Budget allows in quick succession. A failover needs two; a
// member with a loose cable would cause hundreds.
const budgetBurst = 6

// Budget is a rate limit for log lines: a few at once, and then one a minute. The zero value is a
// full budget. It belongs to one goroutine.
type Budget struct {
	spent int
	since time.Time // start of the minute after which spent drops by one
}

// Take reports whether a line may be logged at now, and counts it if so.
func (b *Budget) Take(now time.Time) bool {
	if passed := int(now.Sub(b.since) / time.Minute); passed >= b.spent {
		b.spent, b.since = 0, now
	} else if passed > 0 {
		b.spent -= passed
		b.since = b.since.Add(time.Duration(passed) * time.Minute)
	}
	if b.spent == budgetBurst {
		return false
	}
	b.spent++
	return true
}

// Condition decides when to log a lasting condition, such as an unreachable member. Its owner
// checks the condition from time to time and calls Lasts or Ends. The zero value is a condition
// that has not begun. It belongs to one goroutine.
type Condition struct {
	logged    bool
	lasted    time.Duration
	nextLogAt time.Duration // duration of the condition at which it is logged again
	budget    Budget
}

// Lasts records that the condition has lasted for d at now, and reports whether to log it. A
// condition that comes and goes too often is logged later, if it still lasts then.
func (s *Condition) Lasts(now time.Time, d time.Duration) bool {
	s.lasted = d
	if s.logged && d < s.nextLogAt {
		return false
	}
	if !s.logged && !s.budget.Take(now) {
		return false
	}
	s.logged = true
	switch {
	case d < time.Minute:
		s.nextLogAt = time.Minute
	case d < 10*time.Minute:
		s.nextLogAt = 10 * time.Minute
	default:
		s.nextLogAt = d.Truncate(time.Hour) + time.Hour
	}
	return true
}

// Ends records that the condition is over. It reports whether to log the end, which is so only if
// the beginning was logged.
func (s *Condition) Ends() bool {
	logged := s.logged
	s.logged, s.lasted = false, 0
	return logged
}

// For returns the duration from the last call of Lasts, or 0 if the condition is over.
func (s *Condition) For() time.Duration { return s.lasted }

// List sorts names, and joins up to most of them for a log line. It says how many it left out.
func List(names []string, most int) string {
	slices.Sort(names)
	if len(names) <= most {
		return strings.Join(names, " ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], " "), len(names)-most)
}
