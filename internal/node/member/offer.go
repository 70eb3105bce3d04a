package member

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

// run is one of the goroutines that bring batches into the log.
func (p *proposer) run() {
	for {
		b, r, ok := p.take()
		if !ok {
			return
		}
		if r.term == nil {
			if !p.forwardFrame(b, r) {
				return
			}
			continue
		}
		start := time.Now()
		p.apply(b, r.term)
		p.mu.Lock()
		p.leave(b)
		p.mu.applying--
		p.mu.flying -= b.taken
		p.gather(b, time.Since(start))
		p.mu.Unlock()
	}
}

// apply brings what the term admits of a batch into the log.
func (p *proposer) apply(b *batch, term *leadership.Term) {
	start := time.Now()
	b.entry = term.Enter()
	var aside []*proposal
	kept := b.props[:0]
	for _, x := range b.props {
		var wait bool
		var refused wire.Outcome
		x.admission, wait, refused = b.entry.Admit(x.raw, x.urgent, x.admission)
		switch {
		case refused != 0:
			x.complete(refused, nil)
		case wait:
			aside = append(aside, x)
		default:
			kept = append(kept, x)
		}
	}
	b.props = kept
	if len(aside) > 0 {
		p.setAside(b, aside, term)
	}
	if len(b.props) == 0 {
		b.entry.Decided()
		return
	}
	s := p.offer(b, term.Number())
	if s != wire.Unknown {
		b.entry.Decided()
	}
	if s == wire.Applied {
		p.node.opts.Listener.Wrote(len(b.props), time.Since(start))
	} else {
		p.mu.Lock()
		p.leave(b)
		p.mu.Unlock()
		for _, x := range b.props {
			x.complete(s, nil)
		}
	}
}

// offer offers raft one entry that a term admitted, and waits for what becomes of it. With wire.Applied deliver has given the results; the
// future only tells that there will be none.
func (p *proposer) offer(b *batch, term uint64) wire.Outcome {
	entry := make([]byte, 0, int(b.bytes)+3*len(b.props)+32)
	p.mu.Lock()
	p.mu.last++
	number := p.mu.last
	p.mu.entries[number] = b
	p.mu.Unlock()
	entry = command.AppendEntryHeader(entry, p.origin, number, len(b.props))
	for _, x := range b.props {
		entry = command.AppendEntryCommand(entry, x.raw)
	}

	err := errFormerTerm
	if r := p.node.raft.Load(); r.CurrentTerm() == term { // else raft would step down; see raftLog
		err = p.node.awaitFuture(r.ApplyLog(admittedIn(term, entry), 0))
	}

	p.mu.Lock()
	_, open := p.mu.entries[number]
	delete(p.mu.entries, number)
	p.mu.Unlock()
	switch {
	case !open:
		return wire.Applied
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress), errors.Is(err, raft.ErrEnqueueTimeout),
		errors.Is(err, errFormerTerm):
		return wire.Refused // so it was said before the entry was in the log
	}
	return wire.Unknown
}

// deliver gives the results of an entry to those who wait for them. The fsm calls it after the state that they describe
// is readable. An entry that nobody waits for any more, or one of another process, is not ours to answer.
func (p *proposer) deliver(number uint64, results []command.Result) {
	p.mu.Lock()
	b := p.mu.entries[number]
	delete(p.mu.entries, number)
	if b != nil {
		b.behind = p.queued(p.mu.route)
		p.leave(b)
	}
	p.mu.Unlock()
	if b == nil {
		return
	}
	for i, x := range b.props {
		x.complete(wire.Applied, &results[i])
	}
}

// This node's terms reach the log through the proposer. leadership.Log explains the methods that follow.
var _ leadership.Log = (*proposer)(nil)

func (p *proposer) Offer(term uint64, c *command.Command) bool {
	x := &proposal{raw: command.Append(nil, c), wake: make(chan struct{}, 1)}
	return p.offer(&batch{props: []*proposal{x}}, term) == wire.Applied
}

func (p *proposer) Decide(ctx context.Context, c *command.Command) bool {
	_, err := p.node.Propose(ctx, command.Append(nil, c), true, nil)
	return err == nil
}

func (p *proposer) Resume(ready []leadership.Admission) {
	p.mu.Lock()
	for _, t := range ready {
		if x := p.mu.cacheWait[t]; x != nil { // else its caller has withdrawn it
			delete(p.mu.cacheWait, t)
			x.cacheWait = false
			p.requeue(x)
		}
	}
	admissions := p.takeAdmissions()
	p.work.Signal()
	p.mu.Unlock()
	for _, t := range admissions {
		t.End()
	}
}

func (p *proposer) Wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.work.Broadcast()
}

func (p *proposer) Pause(on bool) {
	p.mu.Lock()
	p.mu.paused = on
	p.work.Broadcast()
	p.mu.Unlock()
	p.node.setLeaderTimeouts(!on && p.node.Leads())
}

func (p *proposer) isPaused() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.paused
}

func (p *proposer) Idle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.applying == 0
}
