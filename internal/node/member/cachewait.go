package member

import (
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// What the proposer does with commands that wait for clients to drop what they have cached. They are counted in its
// queue all the time, so the side queue is bounded as that is, and more closely.

// cacheWaitShare is which part of Limits.PendingCommands may wait for caches: the rest stays for commands that need not.
const cacheWaitShare = 4

// setAside has list, which is no part of the batch any more, wait until the term resumes it. What there is no room for is
// refused.
func (p *proposer) setAside(b *batch, list []*proposal, term *leadership.Term) {
	waiting := make([]leadership.Admission, 0, len(list))
	var full []*proposal
	p.mu.Lock()
	most := max(p.node.opts.Limits.PendingCommands/cacheWaitShare, 1)
	for _, x := range list {
		if !x.urgent && len(p.mu.cacheWait) >= most {
			full = append(full, x)
			continue
		}
		p.mu.cacheWait[x.admission], x.cacheWait = x, true
		waiting = append(waiting, x.admission)
		b.commands--
		b.bytes -= int64(len(x.raw))
	}
	p.mu.Unlock()
	term.Await(waiting)
	for _, x := range full {
		x.admission.End()
		x.complete(wire.Overloaded, nil)
	}
}

// recall puts all of it back, because what it waited for was a matter of a term that is over. Called with mu held.
func (p *proposer) recall() {
	for t, x := range p.mu.cacheWait {
		delete(p.mu.cacheWait, t)
		x.cacheWait = false
		p.requeue(x)
	}
}
