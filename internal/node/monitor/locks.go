package monitor

import (
	"context"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
)

// Locks tells principal how locks stand, with everything that was acknowledged before the call, and how long they have been held.
func (m *Monitor) Locks(ctx context.Context, principal string, c *wire.LocksCall) (*wire.LocksAnswer, error) {
	root, err := m.node.Read(ctx)
	if err != nil {
		return nil, err
	}
	a, err := cell.Locks(root, principal, c)
	if err != nil {
		return nil, err
	}
	now := m.c.Clock.Boot()
	for _, l := range a.Locks {
		for i, h := range l.State.Holders {
			l.Held[i].Time, l.Held[i].AtLeast = m.revisions.since(h.Since, now)
		}
	}
	return a, nil
}

// surveys limits the searches through all locks to one surveyPart of a processor, however many people ask. One search runs at a time,
// its result is used again for a moment, and a long search is followed by a long pause.
type surveys struct {
	turn  chan struct{} // cap 1: full while a search runs; it guards the rest
	next  time.Time     // the next search begins no earlier
	found map[string]*Survey
}

const (
	surveyFresh = time.Second
	surveyPart  = 20
	surveysKept = 16 // searches
)

// Survey is who holds what, as this node knows it.
type Survey struct {
	state.Survey
	At time.Time // when it was so; zero = not known, since the node has not caught up with the cell yet

	times  *revisionTimes
	now    time.Duration // At, by Clock.Boot
	looked time.Time
	took   time.Duration
}

// Since tells how long before At the cell reached a revision.
func (s *Survey) Since(revision uint64) (t wire.HeldTime) {
	t.Time, t.AtLeast = s.times.since(revision, s.now)
	return t
}

// Survey searches for locks; see state.State.Survey. The result is at most 1 s old, or older if there are very many locks. The call
// waits for its turn until ctx ends.
func (m *Monitor) Survey(ctx context.Context, search string) (*Survey, error) {
	return m.surveys.ask(ctx, search, m.survey)
}

func (c *surveys) ask(ctx context.Context, search string, look func(string) *Survey) (*Survey, error) {
	select {
	case c.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, busy(ctx)
	}
	defer func() { <-c.turn }()
	last := c.found[search]
	if last != nil && time.Since(last.looked) < max(surveyFresh, surveyPart*last.took) {
		return last, nil
	}
	if wait := time.Until(c.next); wait > 0 {
		pause := time.NewTimer(wait)
		defer pause.Stop()
		select {
		case <-pause.C:
		case <-ctx.Done():
			if last != nil {
				return last, nil
			}
			return nil, busy(ctx)
		}
	}
	began := time.Now()
	s := look(search)
	s.looked, s.took = began, time.Since(began)
	c.next = time.Now().Add(surveyPart * s.took)
	if c.found == nil || len(c.found) == surveysKept {
		c.found = make(map[string]*Survey)
	}
	c.found[search] = s
	return s, nil
}

func busy(ctx context.Context) error {
	return fmt.Errorf("%w: others look for locks on this node; ask again in a few seconds: %w", fault.ErrOverloaded, ctx.Err())
}

func (m *Monitor) survey(search string) *Survey {
	s := &Survey{times: &m.revisions, now: m.c.Clock.Boot()}
	root := m.node.Root()
	if root == nil { // in no cell yet
		return s
	}
	if age, err := m.node.Age(); err == nil {
		if age < currentAge { // else the node is cut off, and times count up to when it was not
			age = 0
		}
		s.now, s.At = s.now-age, time.Now().Add(-age)
	}
	s.Survey = root.Survey(search)
	return s
}
