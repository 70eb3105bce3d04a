package chubbytest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/chubbytest/internal/stacks"
)

// forSeveralKinds repeats a fault for up to most kinds of calls, and the next seed continues with the next
// kinds. Only one kind of one job may expose a mistake, and a few jobs have more kinds than there are seeds.
func forSeveralKinds(most int, inject func(*simulation, draw)) func(*simulation, draw) {
	return func(s *simulation, d draw) {
		rounds := min(max(len(s.traffic.listKinds(lockHolder)), 1), most)
		d.turn *= rounds
		for round := 0; round < rounds && !s.hasFailed(); round++ {
			if round > 0 {
				s.checkBetweenRounds()
			}
			d.turn, d.election = d.turn+1, ""
			if kinds := s.traffic.listKinds(lockHolder); len(kinds) > 0 { // elections that share a kind take turns too
				if paths := s.jobs.findElections(s.traffic.listHolds(), kinds[d.turn%len(kinds)].name); len(paths) > 0 {
					d.election = paths[d.turn/len(kinds)%len(paths)]
				}
			}
			inject(s, d)
		}
	}
}

// checkBetweenRounds checks the service before a fault strikes again.
func (s *simulation) checkBetweenRounds() {
	s.sleep(quietTime)
	s.verify()
	s.startLoad()
	s.story.repeat()
}

// outdateRead lets a dead holder's call arrive just before the next holder's first call of the same kind.
// If that is a write, the next holder has read its work by then, however many other calls it makes.
func outdateRead(s *simulation, d draw) {
	late := s.catch(d, lockHolder, inFlight)
	if !late.isCaught() {
		return
	}
	// Other jobs of the election would hide the mistake by sending the token first, so they must wait. But
	// a job with one kind of call may get its work from them, so it has the head start only in some seeds.
	own, others := s.jobs.split(late)
	if len(own) < 2 && d.arrivesLast {
		others = nil
	}
	ahead, end := context.WithCancel(context.Background())
	s.jobs.headStart.Store(&headStart{delayed: others, dead: late.process, over: ahead.Done(), end: end})
	t := s.arm(&trap{at: inFlight, after: late.holds, kind: late.kind, path: late.election()})
	s.crash(late, d, " while %q is delayed in the network")
	s.await(s.failoverTime(), func() bool { return t.hasCaught() || s.traffic.areReplaced(late.holds) })
	s.reboot(late.process)
	if len(others) > 0 {
		s.story.note("the calls of other jobs of %s are slow", late.election())
		s.stopLoad() // their backlog could outgrow Patience
		s.await(s.patience()+quietTime, func() bool { return t.hasCaught() || ahead.Err() != nil })
		s.startLoad()
	}
	end()
	s.deliverBefore(late, t, "%v is on its way")
}

// hangCall withholds the response to a call of a term that has a Watchdog. That exposes a job whose hang
// is hidden because another goroutine reports progress.
func hangCall(s *simulation, d draw) {
	if s.terms.longestWatchdog() == 0 {
		return
	}
	d.waits = true // an eviction would end the hang
	c := s.catch(d, lockHolder, afterDo)
	defer c.release()
	s.missed = false // a good service need not have a call that can hang
	if !c.isCaught() {
		return
	}
	t, longest := c.trap.sender, 10*s.patience()
	deadline, limited := c.ctx.Deadline()
	if t == nil || t.Watchdog == 0 || limited && deadline.Sub(c.began) < max(time.Hour, longest) {
		return
	}
	if t.Watchdog > longest {
		s.story.noteGap("missed: a Watchdog of %v needs a Service.Patience of %v", t.Watchdog, t.Watchdog/10)
		return
	}
	s.strike(c.holds, "%v never gets a response", c)
	// The end of the term counts too, because the Watchdog has then done all that it can.
	noticed := func() bool { return c.ctx.Err() != nil || t.ctx.Err() != nil }
	s.await(s.lease+d.extra, noticed)
	s.stopLoad() // leave no larger backlog than a failover does
	defer s.startLoad()
	// A leader that watches its jobs may report progress for a while after one of them has stopped.
	limit := 2*t.Watchdog + longest
	if s.await(limit, noticed) {
		return
	}
	// A leader that feeds its worker through a bounded queue stops only when that queue is full. The load
	// comes second, so that only a service that would fail otherwise gets its backlog.
	if s.callCheck() != nil && s.awaitUnderFullLoad(limit, noticed) {
		return
	}
	s.story.advise(explainHang(c, t, limit))
	s.verify()
}

// explainHang returns the hint for a hang that t has not noticed within limit. The service may be
// correct and only slower than that, so the hint also says how a test can show it.
func explainHang(c *call, t *term, limit time.Duration) string {
	timeout := "If the real client has a timeout, put it on the context of the Call."
	if deadline, limited := c.ctx.Deadline(); limited {
		timeout = fmt.Sprintf("The call's timeout of %v counts as none; if you rely on it, make it less than an hour in the test.",
			deadline.Sub(c.began).Round(time.Second))
	}
	return fmt.Sprintf("%q hangs, but the Watchdog of %s has not expired, so another goroutine still calls Progress.\n"+
		"Give each job its own election, or call Progress only when every job has advanced; see docs/recipes.md.\n"+
		"%s\nIf the leader needs more than %v of load to notice, raise Service.Patience, or shorten its queue in the test.",
		c.name, t.Path, timeout, limit)
}

// findSendingTerm returns the term that runs or has started the calling goroutine, whichever context the
// goroutine uses. It returns nil for a request handler, which no Watchdog is meant to watch. It takes
// milliseconds, and calls must not overlap, so it is only for the call that a trap has taken.
func (s *simulation) findSendingTerm() *term {
	profile, _ := stacks.TakeProfile() // findLeftovers reports the error
	isSender := func(stack stacks.Stack) bool { return stack.Calls(".findSendingTerm") && !stack.Calls(".ServeHTTP") }
	return s.terms.find(func(t *term) bool { return slices.ContainsFunc(profile[t.label], isSender) })
}
