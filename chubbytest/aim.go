package chubbytest

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/chubbygo/chubby"
)

// Faults wait for a call instead of coming at random times, because the window between the check of a
// context and a write is too small to hit by chance.

// callers says whose calls a fault can hit.
type callers int

const (
	lockHolder callers = iota
	anyReplica
)

// trap stops one call at a point, until the call is released.
type trap struct {
	at     point
	kind   string  // "" = any
	path   string  // of the election whose context the call must have; "" = any call
	locked bool    // the caller must hold a lock
	after  []*hold // if not empty, the caller must have taken over one of these
	skip   int     // matching calls that pass first; guarded by traffic.mu

	sender   *term // see findSendingTerm; set before caught, and only if at is afterDo
	caught   atomic.Pointer[call]
	released chan struct{}
}

// takes decides whether the trap stops c, and counts the calls that it skips.
func (t *trap) takes(c *call) bool {
	replaces := func(old *hold) bool {
		return slices.ContainsFunc(c.holds, func(h *hold) bool { return h.Path == old.Path && h.follows(old) })
	}
	if t.kind != "" && t.kind != c.kind || t.locked && len(c.holds) == 0 || len(t.after) > 0 && !slices.ContainsFunc(t.after, replaces) {
		return false
	}
	if t.path != "" && t.path != c.election() {
		return false
	}
	t.skip--
	return t.skip < 0
}

func (t *trap) hasCaught() bool { return t.caught.Load() != nil }

// arm sets a trap. The caller must call collect.
func (s *simulation) arm(t *trap) *trap {
	t.released = make(chan struct{})
	s.traffic.setTrap(t)
	return t
}

// collect returns the call that t catches, or nil if none comes in time. The caller must release the call.
func (s *simulation) collect(t *trap) *call {
	if s.await(s.patience()+quietTime, t.hasCaught) {
		return t.caught.Load()
	}
	s.traffic.setTrap(nil)
	close(t.released) // a call may be on its way to the point
	return nil
}

// catch returns a call that waits at the given point. The caller must release it. If no call comes, the
// fault has missed, and catch returns a placeholder, so that the fault can still hit a process.
func (s *simulation) catch(d draw, from callers, at point) *call {
	if kind := s.traffic.chooseKind(d.turn, from); kind.name != "" {
		t := s.arm(&trap{at: at, kind: kind.name, path: d.election, locked: kind.locked})
		if h := s.traffic.findOpened(kind.name); h != nil && !(d.waits && kind.recurs) {
			defer s.evict(h, fmt.Sprintf(", so that a new holder calls %q", kind.name))()
			s.await(s.failoverTime(), t.hasCaught)
		}
		if c := s.collect(t); c != nil {
			return c
		}
		s.story.noteGap("found no Call of the kind %q within %v", kind.name, s.patience())
		s.traffic.forget(kind.name)
	}
	if c := s.collect(s.arm(&trap{at: at, locked: from == lockHolder})); c != nil {
		return c
	}
	c := s.aimAtHolder(d)
	if from == lockHolder && len(c.holds) == 0 {
		s.miss("no leader or lock holder that made a Call")
	} else {
		s.miss("no Call")
	}
	return c
}

// aimAtHolder returns a placeholder call of a lock holder, or of any process if no lock is held.
func (s *simulation) aimAtHolder(d draw) *call {
	if holds := s.traffic.listHolds(); len(holds) > 0 {
		h := holds[len(holds)-1]
		return &call{process: h.process, holds: []*hold{h}}
	}
	return &call{process: s.processes[d.turn%len(s.processes)]}
}

// miss records that the current fault has not found what it needs.
func (s *simulation) miss(what string) {
	s.missed = true
	s.story.noteGap("missed: it found %s within %v", what, s.patience())
}

// strike adds a fault to the story. holds are the locks of the process that it hits.
func (s *simulation) strike(holds []*hold, format string, args ...any) {
	situation := ""
	for i, h := range holds {
		h.watched.Store(true)
		if i >= len(holds)-3 { // A process may hold hundreds of locks, so name only the latest.
			situation += fmt.Sprintf("; %s holds %s with token %d", h.process.name, h.Path, h.Generation)
		}
	}
	s.story.strike(situation)
	s.story.note("FAULT: "+format, args...)
	s.traffic.slowNextHolder()
}

// evict begins to end the session of h, as an operator would. The caller must call stop.
func (s *simulation) evict(h *hold, why string) (stop func()) {
	s.strike([]*hold{h}, "the session of %s is ended%s", h.process.name, why)
	ctx, cancel := context.WithCancel(context.Background())
	other, done := s.cell.Node((h.process.index+1)%s.replicas), make(chan struct{})
	go func() {
		defer close(done)
		if err := other.EndSession(ctx, chubby.SessionID(h.Session)); err != nil && ctx.Err() == nil {
			s.story.noteGap("could not end a session: %v", err)
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// awaitFailover waits until others have taken the locks, or until they could have.
func (s *simulation) awaitFailover(holds []*hold) {
	s.await(s.failoverTime(), func() bool { return s.traffic.areReplaced(holds) })
}

// awaitSuccessorCall waits until a successor of holds has made a call of the given kind, and a little
// longer. Only then can a late call overwrite or repeat the successor's work.
func (s *simulation) awaitSuccessorCall(holds []*hold, kind string, d draw) {
	if kind != "" && !s.await(s.patience()+quietTime, func() bool { return s.traffic.hasSuccessorCalled(holds, kind) }) {
		s.story.noteGap("found no next holder that called %q within %v", kind, s.patience())
	}
	s.sleep(d.extra)
}

// prepareArrival precedes the arrival of a late call. In half of the cases it stops the load, because
// later writes could repair the damage before Check sees it.
func (s *simulation) prepareArrival(d draw) {
	if d.arrivesLast {
		s.stopLoad()
		s.sleep(quietTime)
	}
}

// release lets a caught call continue.
func (c *call) release() {
	if c.isCaught() {
		close(c.trap.released)
	}
}

// isCaught reports whether c is a call that a trap has stopped, and no placeholder.
func (c *call) isCaught() bool { return c != nil && c.trap != nil }

// describe formats the name of a caught call, and returns "" for a placeholder.
func (c *call) describe(format string) string {
	if !c.isCaught() {
		return ""
	}
	return fmt.Sprintf(format, c.name)
}

// election returns the path of the election whose context the call has, or "".
func (c *call) election() string {
	if c.term == nil {
		return ""
	}
	return c.term.Path
}

// latestHold returns the lock that the caller has taken last, or nil.
func (c *call) latestHold() *hold {
	if len(c.holds) == 0 {
		return nil
	}
	return c.holds[len(c.holds)-1]
}
