package member

import (
	"runtime"
	"time"

	"github.com/chubbygo/chubby/internal/node/leadership"
)

const (
	batchCommands = 1024      // commands in one raft entry
	batchBytes    = 128 << 10 // their bytes, unless one command alone is larger
	// entriesInFlight bounds what a deposed leader can have in its log beyond the common prefix. hashicorp/raft 697 needs
	// that suffix to be shorter than the trailing log; see compactor.
	entriesInFlight = 2

	// An entry costs flushes of several disks, whatever its size. So a second one leaves only when it is a worthy
	// load, or when there are so few commands in all that sharing would save nothing worth waiting for: a lock that
	// changes hands must not wait for its last holder's next call. And after an entry the leader gives those whom it just
	// answered a moment to come back: see gather.
	worthyCommands = 256
	lightCommands  = 5                      // in flight and queued
	gatherCommands = 3                      // fewer do not make waiting worth it
	gatherMin      = 50 * time.Microsecond  // below it a flush is too cheap to wait for company
	gatherMax      = 500 * time.Microsecond // however slow the disk is

	// Of each of the two queues so many frames are on their way to the leader, so that those that follow are worth a load. They wait there
	// behind what its own callers want, and some for a client's cache or a snapshot: one that is older than framePatience makes
	// room for the next. Were there never more, the leader's callers could write many times as much as a follower's, when
	// commands are large. For so long the leader also lets commands that are answered wait for those that are not.
	fewFrames     = 4
	framePatience = 10 * time.Millisecond
)

// batch is the commands of one raft entry, or of one forwarded frame.
type batch struct {
	props    []*proposal
	taken    int   // commands taken from the queue; admit may drop some of them
	commands int   // of these, those that have not been set aside for caches
	bytes    int64 // of them
	behind   int   // queued when its callers were answered, who may ask again before anybody looks
	left     bool  // it is no longer counted among what is in flight
	entry    leadership.Entry

	frame *int // counts this frame among those that are on their way to the leader; nil = it counts no longer
}

// gather makes the next entry wait until as many have asked as were just answered, for at most half of what an entry takes.
// With many callers that each wait for their answer, which is what services have, an entry then carries about all of them
// instead of half, for the same flushes. A lone caller never waits. Called with mu held.
func (p *proposer) gather(b *batch, took time.Duration) {
	wait := min(took/2, gatherMax)
	if b.commands < gatherCommands || wait < gatherMin || p.mu.applying > 0 {
		p.mu.expected = 0
		return
	}
	p.mu.expected = b.behind + b.commands
	p.mu.gathering++
	mine := p.mu.gathering
	time.AfterFunc(wait, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.mu.gathering == mine {
			p.mu.expected = 0
			p.work.Signal()
		}
	})
}

// queued is how much may leave on route r. While the log is full that is only what frees something: the locks of dead holders pass
// to others, however long a snapshot takes. Called with mu held.
func (p *proposer) queued(r route) int {
	if r.term != nil && p.mu.logFull {
		return len(p.mu.urgent)
	}
	return len(p.mu.urgent) + len(p.mu.normal)
}

// ready reports whether what is queued should leave now on route r. Called with mu held.
func (p *proposer) ready(r route) bool {
	n := p.queued(r)
	switch {
	case n == 0:
		return false
	case r.term == nil:
		return r.server != "" && (p.maySend(p.mu.urgent, p.mu.urgentFrames) || p.maySend(p.mu.normal, p.mu.frames))
	case p.mu.paused || !r.term.Open():
		return false
	case p.mu.applying == 0:
		return n >= p.mu.expected
	}
	return p.mu.applying < entriesInFlight && (n >= worthyCommands || p.mu.flying+n <= lightCommands)
}

// take waits for something to do and somewhere to send it, and takes all that fits into one entry.
func (p *proposer) take() (*batch, route, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	yielded := false
	for !p.mu.closed {
		r := p.mu.route
		if !p.ready(r) {
			p.mu.roused = false
			p.work.Wait()
			yielded = false
			continue
		}
		if !yielded {
			// Callers that were answered together ask again together. The first of them wakes this goroutine, which would
			// run before the others and leave with that one command.
			p.mu.roused = true
			p.mu.Unlock()
			runtime.Gosched()
			p.mu.Lock()
			yielded = true
			continue
		}
		p.mu.roused = false
		b := &batch{}
		if r.term == nil {
			p.fillFrame(b)
		} else {
			p.fill(b, &p.mu.urgent)
			if !p.mu.logFull {
				p.fill(b, &p.mu.normal)
			}
			p.mu.applying++
			p.mu.flying += b.taken
			p.mu.expected = 0
		}
		if p.ready(r) {
			p.work.Signal() // for another of us
		}
		return b, r, true
	}
	return nil, route{}, false
}

// fill is called with mu held.
func (p *proposer) fill(b *batch, queue *[]*proposal) {
	if b.props == nil {
		b.props = make([]*proposal, 0, min(len(p.mu.urgent)+len(p.mu.normal), batchCommands))
	}
	n := 0
	for _, x := range *queue {
		size := int64(len(x.raw))
		if len(b.props) == batchCommands || len(b.props) > 0 && b.bytes+size > batchBytes {
			break
		}
		b.props = append(b.props, x)
		b.taken++
		b.commands++
		b.bytes += size
		n++
	}
	if n == len(*queue) {
		clear(*queue)
		*queue = (*queue)[:0]
	} else {
		*queue = append((*queue)[:0:0], (*queue)[n:]...)
	}
}
