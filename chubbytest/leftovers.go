package chubbytest

import (
	"fmt"
	"time"

	"github.com/chubbygo/chubby/chubbytest/internal/stacks"
)

// A leftover is a goroutine that outlives the leader function that started it. That alone is no
// mistake: a client library that Main owns starts its goroutines during whichever call comes first. So
// a leftover fails the test only if it makes a Call, or if leftovers accumulate.
type leftover struct {
	term  *term
	stack stacks.Stack
}

// leakingTerms is how many terms of one process must leave the same goroutine to count as a leak. Two
// could be a library that connects to a second server.
const leakingTerms = 3

const leftoverHint = "Stop the goroutine and wait for it before the leader function returns. If it should keep running, start it in Main."

// mayHaveLeftovers reports whether t has been over for age, and is not known to be clean. The caller
// holds terms.mu.
func (t *term) mayHaveLeftovers(age time.Duration) bool {
	return !t.clean && !t.returned.IsZero() && time.Since(t.returned) >= age && !t.process.isDead()
}

// findLeftovers returns the leftovers of the terms that have been over for age.
func (s *simulation) findLeftovers(age time.Duration) (found []leftover) {
	ended := s.terms.filter(func(t *term) bool { return t.mayHaveLeftovers(age) })
	if len(ended) == 0 {
		return nil
	}
	profile, err := stacks.TakeProfile()
	if err != nil {
		s.story.fail(fmt.Sprint("cannot check for leftover goroutines: ", err), "A later release of chubby may know this version of Go.")
		return nil
	}
	for _, t := range ended {
		before := len(found)
		for _, stack := range profile[t.label] {
			if len(stack.Service()) > 0 {
				found = append(found, leftover{t, stack})
			}
		}
		if len(found) == before {
			s.terms.update(func() { t.clean = true })
		}
	}
	return found
}

// inspectCaller fails the test if the calling goroutine, which is about to send c, is a leftover.
//
// A goroutine can learn its label only from a profile, which takes milliseconds. So the calls of each
// kind are sampled: the first four, and then those whose number is a power of two.
func (s *simulation) inspectCaller(c *call) {
	due := s.terms.filter(func(t *term) bool {
		if t.process != c.process || !t.mayHaveLeftovers(s.stopTime()) {
			return false
		}
		t.laterCalls[c.kind]++
		n := t.laterCalls[c.kind]
		return n <= 4 || n&(n-1) == 0
	})
	if len(due) == 0 {
		return
	}
	for _, l := range s.findLeftovers(s.stopTime()) {
		if l.stack.Calls(".inspectCaller") {
			s.story.fail(fmt.Sprintf("a leader function of %s returned over %v ago, but a goroutine that it started still makes a Call%s",
				l.term.process.name, s.stopTime(), l.stack.Where()), leftoverHint)
		}
	}
}

// watchLeftovers fails the test if leftovers have accumulated, and gives the others time to make a Call.
func (s *simulation) watchLeftovers() {
	type origin struct {
		candidacy
		function string
	}
	s.sleep(s.stopTime())
	if len(s.findLeftovers(s.stopTime())) == 0 {
		return
	}
	s.sleep(s.patience())
	leaks := make(map[origin]map[*term]bool)
	for _, l := range s.findLeftovers(s.stopTime()) {
		frames := l.stack.Service()
		o := origin{candidacy{l.term.process, l.term.Path}, frames[len(frames)-1].Function}
		if leaks[o] == nil {
			leaks[o] = make(map[*term]bool)
		}
		if leaks[o][l.term] = true; len(leaks[o]) == leakingTerms {
			s.story.fail(fmt.Sprintf("goroutines accumulate: %d terms of %s have each left one running%s",
				leakingTerms, o.process.name, l.stack.Where()), leftoverHint)
		}
	}
}
