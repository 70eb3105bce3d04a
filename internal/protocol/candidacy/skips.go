package candidacy

import (
	"slices"
	"time"
)

// A candidate insists after skipsMax skips within skipsWindow, or after forgivenMax if it has
// forgiven them (rule 5).
const (
	skipsMax    = 3
	forgivenMax = 12
	skipsWindow = time.Hour
)

// SkipHistory has the last times at which a candidate was passed over or preempted, the newest first.
type SkipHistory [forgivenMax]skip

type skip struct {
	at       time.Time
	by       uint64 // the session that became the leader
	forgiven bool
}

func (h SkipHistory) add(by uint64, now time.Time) SkipHistory {
	copy(h[1:], h[:])
	h[0] = skip{at: now, by: by}
	return h
}

// forgive forgives the skips by these sessions.
func (h SkipHistory) forgive(sessions []uint64) SkipHistory {
	for i := range h {
		h[i].forgiven = h[i].forgiven || slices.Contains(sessions, h[i].by)
	}
	return h
}

// insistsUntil returns the time until which the candidate insists. It may be long past.
func (h SkipHistory) insistsUntil() time.Time {
	counted := 0
	for _, one := range h {
		if !one.forgiven {
			counted++
		}
		if counted == skipsMax {
			return one.at.Add(skipsWindow)
		}
	}
	return h[forgivenMax-1].at.Add(skipsWindow)
}
