package oracle

import (
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby"
)

// Moment is a state that a session was seen to enter.
type Moment struct {
	At    time.Duration
	State chubby.SessionState
}

// Life is what was seen of one session that its owner did not close, up to then.
type Life struct {
	Who     string
	Lease   time.Duration
	Moments []Moment
}

// Span is a time in which something was wrong with the cell or with the way to it.
type Span struct{ From, To time.Duration }

// Sessions is O8: a session that expired does not come back, and none expires while all is well. A KeepAlive is answered
// when the cell has been whole for settle; so a session that expires has had no such time within its last lease.
func Sessions(lives []Life, trouble []Span, settle time.Duration) (wrong []string) {
	trouble = slices.SortedFunc(slices.Values(trouble), func(a, b Span) int { return int(a.From - b.From) })
	for _, l := range lives {
		for i, m := range l.Moments {
			if m.State != chubby.SessionExpired {
				continue
			}
			if i+1 < len(l.Moments) {
				wrong = append(wrong, fmt.Sprintf("O8: the session of %s expired at %v and came back", l.Who, m.At))
			}
			if from, calm := longestCalm(trouble, m.At-l.Lease, m.At); calm > settle {
				wrong = append(wrong, fmt.Sprintf("O8: the session of %s, lease %v, expired at %v, and all was well for %v from %v on", l.Who, l.Lease, m.At, calm, from))
			}
		}
	}
	return wrong
}

// longestCalm is the longest time between from and to without trouble, which is sorted.
func longestCalm(trouble []Span, from, to time.Duration) (since, calm time.Duration) {
	since = from
	for _, t := range trouble {
		if t.From >= to {
			break
		}
		if t.From-from > calm {
			since, calm = from, t.From-from
		}
		from = max(from, t.To)
	}
	if to-from > calm {
		since, calm = from, to-from
	}
	return since, calm
}
