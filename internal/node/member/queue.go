package member

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

const proposers = 16 // goroutines; on a follower at most so many frames are on their way to the leader

// proposal is one attempt to get one command into the log.
type proposal struct {
	raw    []byte
	urgent bool // unlocks, closes, cancels: they free what others wait for, so overload does not stop them

	status wire.Outcome   // set before wake or group is told
	result command.Result // with wire.Applied
	wake   chan struct{}  // cap 1; receives once, unless group is set
	group  *group         // the frame it came with, on a node that forwards for others
	alone  bool           // the leader gave it back because it has to wait: it does so in a frame of its own

	admission leadership.Admission // set when a term has looked at it
	cacheWait bool                 // it waits for clients to drop what it changes; needs proposer.mu
}

func (p *proposal) complete(s wire.Outcome, r *command.Result) {
	p.status = s
	if r != nil {
		p.result = *r
	}
	g := p.group
	if g == nil {
		p.wake <- struct{}{}
		return
	}
	left := int(g.left.Add(-1)) // after the last p is used again
	if left == g.size-1 {
		close(g.first)
	}
	if left == 0 {
		close(g.done)
	}
}

// group is the commands of one forwarded frame.
type group struct {
	size  int
	left  atomic.Int64
	first chan struct{} // closed by the first proposal that completes
	done  chan struct{} // by the last
}

// proposer gathers the commands of this node and brings them into the log, through raft where this node leads the cell,
// else through the leader. Its goroutines belong to the Node.
type proposer struct {
	node   *Node
	origin uint64 // random: which process an entry came from

	mu struct {
		sync.Mutex
		urgent, normal []*proposal
		cacheWait      map[leadership.Admission]*proposal // waiting for caches to drop what they change
		route          route
		commands       int   // queued, set aside and in flight
		bytes          int64 // of them
		entries        map[uint64]*batch
		last           uint64 // number of the newest entry
		applying       int    // entries in flight
		flying         int    // commands in them
		frames         int    // on their way to the leader
		urgentFrames   int    // the same, of what is urgent
		expected       int    // commands worth waiting for in the queue; 0 = none
		gathering      uint64 // counts the waits, so that a late timer does not end another's
		roused         bool   // one of the goroutines is about to look at the queue
		logFull        bool   // the log is over its limit: proposals wait for the snapshot
		paused         bool   // leadership is being handed over: proposals wait for the outcome
		closed         bool
	}
	work  *sync.Cond // on mu: queue, route, logFull or closed changed
	spare sync.Pool  // of *proposal
	lists sync.Pool  // of *[]proposal: those of frames that were answered
	calls pace.Calls
}

func newProposer(n *Node, origin uint64) *proposer {
	p := &proposer{node: n, origin: origin}
	p.mu.entries = make(map[uint64]*batch)
	p.mu.cacheWait = make(map[leadership.Admission]*proposal)
	p.mu.route = route{ctx: n.Life(), changed: make(chan struct{})}
	p.work = sync.NewCond(&p.mu)
	return p
}

// proposal gives one whose caller waits on wake.
func (p *proposer) proposal(raw []byte, urgent, alone bool) *proposal {
	x, _ := p.spare.Get().(*proposal)
	if x == nil {
		x = &proposal{wake: make(chan struct{}, 1)}
	}
	x.raw, x.urgent, x.alone = raw, urgent, alone
	return x
}

// free lets another call have a proposal whose caller was woken: nobody else knows it any more. One whose caller has left
// before is not used again, since the queue, an entry or a frame may have it.
func (p *proposer) free(x *proposal) {
	*x = proposal{wake: x.wake}
	p.spare.Put(x)
}

var errPending = fmt.Errorf("%w: too much is in flight on this node; wait, or raise Limits.PendingCommands or PendingBytes", fault.ErrOverloaded)

// enqueue puts one proposal into the queue. The channel is closed when the route that it met has changed.
func (p *proposer) enqueue(x *proposal) (routeChanged <-chan struct{}, err error) {
	l := p.node.opts.Limits
	p.mu.Lock()
	defer p.mu.Unlock()
	routeChanged = p.mu.route.changed
	if p.mu.closed {
		return routeChanged, p.node.StopCause()
	}
	if !x.urgent && (p.mu.commands >= l.PendingCommands || p.mu.bytes+int64(len(x.raw)) > l.PendingBytes) {
		return routeChanged, errPending
	}
	if x.alone && p.forwardAlone(x) {
		return routeChanged, nil
	}
	p.push(x)
	p.rouse()
	return routeChanged, nil
}

// rouse wakes a goroutine for what was queued, if it may leave and none is on its way already. Whatever else lets it leave
// wakes them, or comes from one of them, which looks again itself. Called with mu held.
func (p *proposer) rouse() {
	if !p.mu.roused && p.ready(p.mu.route) {
		p.mu.roused = true
		p.work.Signal()
	}
}

// push is called with mu held.
func (p *proposer) push(x *proposal) {
	p.mu.commands++
	p.mu.bytes += int64(len(x.raw))
	p.requeue(x)
}

// requeue is push for what is counted already. Called with mu held.
func (p *proposer) requeue(x *proposal) {
	if x.urgent {
		p.mu.urgent = append(p.mu.urgent, x)
	} else {
		p.mu.normal = append(p.mu.normal, x)
	}
}

// enqueueGroup takes a frame of another node's commands. It refuses the whole frame unless this node leads the cell:
// commands are forwarded once, never around in a circle.
func (p *proposer) enqueueGroup(props []*proposal) wire.Outcome {
	l := p.node.opts.Limits
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed || p.mu.route.term == nil {
		return wire.Refused
	}
	if p.mu.commands >= l.PendingCommands || p.mu.bytes >= l.PendingBytes {
		urgent := props[:0:0]
		for _, x := range props {
			if x.urgent {
				urgent = append(urgent, x)
			} else {
				x.complete(wire.Overloaded, nil)
			}
		}
		props = urgent
	}
	for _, x := range props {
		p.push(x)
	}
	p.rouse()
	return wire.Applied
}

// withdraw takes a proposal back out of the queue. It reports false if it had left already.
func (p *proposer) withdraw(x *proposal) bool {
	if !p.remove(x) {
		return false
	}
	x.admission.End()
	return true
}

func (p *proposer) remove(x *proposal) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	queue := &p.mu.normal
	if x.urgent {
		queue = &p.mu.urgent
	}
	i := slices.Index(*queue, x)
	switch {
	case x.cacheWait:
		delete(p.mu.cacheWait, x.admission)
		x.cacheWait = false
	case i >= 0:
		*queue = slices.Delete(*queue, i, i+1)
	default:
		return false
	}
	p.mu.commands--
	p.mu.bytes -= int64(len(x.raw))
	return true
}

// route tells where commands go now.
type route struct {
	term    *leadership.Term // not nil: this node leads the cell and has caught up with its own term
	server  raft.ServerID    // else: the leader, "" = none is known
	ctx     context.Context  // ends when the route changes
	changed chan struct{}    // closed when the route changes
}

func (p *proposer) route() route {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.route
}

// setRoute is called by Node.track only. What others forwarded here goes back to them when this node does not
// lead any more, because their next attempt may reach the new leader in one step.
func (p *proposer) setRoute(r route) {
	p.mu.Lock()
	close(p.mu.route.changed)
	r.changed = make(chan struct{})
	p.mu.route = r
	var back []*proposal
	p.recall()
	if r.term == nil {
		back = p.takeOut(&p.mu.urgent, forwarded, back)
		back = p.takeOut(&p.mu.normal, forwarded, back)
	}
	p.work.Broadcast()
	p.mu.Unlock()
	for _, x := range back {
		x.complete(wire.Refused, nil)
	}
}

// takeOut moves the proposals that match out of a queue, and out of what is counted. Called with mu held.
func (p *proposer) takeOut(queue *[]*proposal, match func(*proposal) bool, into []*proposal) []*proposal {
	n := len(into)
	kept := (*queue)[:0:0]
	for _, x := range *queue {
		if match(x) {
			into = append(into, x)
		} else {
			kept = append(kept, x)
		}
	}
	*queue = kept
	p.discount(into[n:])
	return into
}

// discount counts what has left the queue without being in a batch. Called with mu held.
func (p *proposer) discount(list []*proposal) {
	p.mu.commands -= len(list)
	for _, x := range list {
		p.mu.bytes -= int64(len(x.raw))
	}
}

// leave counts a batch no more. That comes before its callers are answered, so that a caller's next command does not find
// its place taken. Called with mu held.
func (p *proposer) leave(b *batch) {
	if !b.left {
		b.left = true
		p.mu.commands -= b.commands
		p.mu.bytes -= b.bytes
	}
}

// forwarded reports whether another node waits for a proposal.
func forwarded(x *proposal) bool { return x.group != nil }

// setLogFull makes proposals wait, or lets them go on: the log has reached its limit and a snapshot is on its way.
func (p *proposer) setLogFull(on bool) {
	p.mu.Lock()
	p.mu.logFull = on
	admissions := p.takeAdmissions()
	p.work.Broadcast()
	p.mu.Unlock()
	for _, t := range admissions {
		t.End()
	}
}

// takeAdmissions takes their admissions from the proposals that wait for a full log; they are admitted again later. Otherwise the end
// of a session would wait for its own queued commands, and so the locks of a dead holder for the snapshot.
// Called with mu held.
func (p *proposer) takeAdmissions() (list []leadership.Admission) {
	if !p.mu.logFull {
		return nil
	}
	for _, x := range p.mu.normal {
		if x.admission != (leadership.Admission{}) {
			list = append(list, x.admission)
			x.admission = leadership.Admission{}
		}
	}
	return list
}

// close ends the proposer: its goroutines return when what they have in flight is decided. What is queued stays with
// its callers, which see Node.Halted.
func (p *proposer) close() {
	p.mu.Lock()
	p.mu.closed = true
	p.recall()
	var back []*proposal
	back = p.takeOut(&p.mu.urgent, forwarded, back)
	back = p.takeOut(&p.mu.normal, forwarded, back)
	p.work.Broadcast()
	p.mu.Unlock()
	for _, x := range back {
		x.complete(wire.Refused, nil)
	}
}
