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

// Passes are the last times at which a candidate was passed over or preempted, the newest first.
type Passes [forgivenMax]pass

type pass struct {
	at       time.Time
	by       uint64 // the session that became the leader
	forgiven bool
}

func (p Passes) add(by uint64, now time.Time) Passes {
	copy(p[1:], p[:])
	p[0] = pass{at: now, by: by}
	return p
}

// forgive forgives the passes by these sessions.
func (p Passes) forgive(sessions []uint64) Passes {
	for i := range p {
		p[i].forgiven = p[i].forgiven || slices.Contains(sessions, p[i].by)
	}
	return p
}

// insistsUntil returns the time until which the candidate insists. It may be long past.
func (p Passes) insistsUntil() time.Time {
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
