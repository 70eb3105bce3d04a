package candidacy

import (
	"slices"
	"time"
)

// A candidate insists after passesMax passes within passesWindow, or after forgivenMax if it has
// forgiven them (rule 5).
const (
	passesMax    = 3
	forgivenMax  = 12
	passesWindow = time.Hour
)

// SkipHistory are the last times at which a candidate was passed over or preempted, the newest first.
type SkipHistory [forgivenMax]pass

type pass struct {
	at       time.Time
	by       uint64 // the session that became the leader
	forgiven bool
}

func (p SkipHistory) add(by uint64, now time.Time) SkipHistory {
	copy(p[1:], p[:])
	p[0] = pass{at: now, by: by}
	return p
}

// forgive forgives the passes by these sessions.
func (p SkipHistory) forgive(sessions []uint64) SkipHistory {
	for i := range p {
		p[i].forgiven = p[i].forgiven || slices.Contains(sessions, p[i].by)
	}
	return p
}

// insistsUntil returns the time until which the candidate insists. It may be long past.
func (p SkipHistory) insistsUntil() time.Time {
	counted := 0
	for _, one := range p {
		if !one.forgiven {
			counted++
		}
		if counted == passesMax {
			return one.at.Add(passesWindow)
		}
	}
	return p[forgivenMax-1].at.Add(passesWindow)
}
