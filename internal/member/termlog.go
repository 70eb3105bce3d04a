package member

import (
	"context"

	"github.com/chubbygo/chubby/internal/command"
	"github.com/chubbygo/chubby/internal/leadership"
	"github.com/chubbygo/chubby/internal/wire"
)

// The proposer is the log of this node's terms.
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
	tickets := p.takeTickets()
	p.work.Signal()
	p.mu.Unlock()
	for _, t := range tickets {
		t.End()
	}
}

func (p *proposer) Stir() {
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

func (p *proposer) Resting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.applying == 0
}
