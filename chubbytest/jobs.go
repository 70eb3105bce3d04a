package chubbytest

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/chubbytest/internal/stacks"
)

// jobs tells the jobs of a leader apart: two kinds of calls belong to one job if one goroutine, with its
// helpers, has made both. That is a guess, so it only aims faults and decides no verdict. jobs is safe
// for concurrent use.
type jobs struct {
	headStart atomic.Pointer[headStart] // the latest, or nil

	mu      sync.Mutex
	callers map[work][]int // goroutines; leaves out the opening calls of a term, for which all jobs may wait
}

// headStart keeps some calls from being sent, as if they waited for a connection.
type headStart struct {
	delayed []work
	dead    *Process // the former leader, whose cancelled calls must not end the head start
	over    <-chan struct{}
	end     context.CancelFunc
}

// admit records the goroutine that is about to send c, and makes it wait during another job's head start.
func (j *jobs) admit(c *call) {
	if c.term == nil {
		return
	}
	w := work{c.term.Path, c.kind}
	goroutine, parent := stacks.CurrentGoroutine()
	if parent != c.term.goroutine { // the leader function starts jobs, not helpers
		c.parent = parent
	}
	j.mu.Lock()
	if time.Since(c.term.began) >= openingTime && !slices.Contains(j.callers[w], goroutine) {
		j.callers[w] = append(j.callers[w], goroutine)
	}
	j.mu.Unlock()
	if h := j.headStart.Load(); h != nil && c.process != h.dead && slices.Contains(h.delayed, w) {
		select {
		case <-h.over:
		case <-c.ctx.Done():
		case <-c.term.ctx.Done():
		}
		h.end() // or one leader after another would time out
	}
}

// split divides the calls of c's election into those of c's job and those of other jobs.
func (j *jobs) split(c *call) (own, others []work) {
	w := work{c.election(), c.kind}
	j.mu.Lock()
	defer j.mu.Unlock()
	for other, callers := range j.callers {
		switch {
		case other.path != w.path:
		case slices.ContainsFunc(callers, func(g int) bool { return g == c.parent || slices.Contains(j.callers[w], g) }):
			own = append(own, other)
		default:
			others = append(others, other)
		}
	}
	return own, others
}

// findElections returns the sorted paths of those holds whose jobs make calls of this kind.
func (j *jobs) findElections(holds []*hold, kind string) (paths []string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, h := range holds {
		if len(j.callers[work{h.Path, kind}]) > 0 {
			paths = append(paths, h.Path)
		}
	}
	slices.Sort(paths)
	return paths
}
