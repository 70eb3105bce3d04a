package member

import (
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// This file handles commands that must wait until clients have dropped cached entries. Such
// commands still count toward the limits of the proposer's queue, and have a smaller limit of their
// own.

// At most 1/cacheWaitShare of Limits.PendingCommands may wait for caches. The rest of the queue
// stays free for other commands.
const cacheWaitShare = 4

// setAside takes commands of the batch b that must wait for caches, and keeps them until the term
// resumes them. If too many wait already, a command is refused as overload.
func (p *proposer) setAside(b *batch, list []*proposal, term *leadership.Term) {
	waiting := make([]leadership.Admission, 0, len(list))
	var full []*proposal
	p.mu.Lock()
	if p.mu.route.term != term { // The term has ended since b was taken, so nobody would resume them.
		p.mu.Unlock()
		for _, x := range list {
			x.admission.End()
			x.complete(wire.Refused, nil)
		}
		return
	}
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
	p.node.opts.WriteRequests.NoteResponse() // a client delays these commands, and not the cell
	term.Await(waiting)
	for _, x := range full {
		x.admission.End()
		x.complete(wire.Overloaded, nil)
	}
}

// requeueCacheWaiters puts all commands that wait for caches back into the queue, because the term
// that made them wait is over. The caller holds p.mu.
func (p *proposer) requeueCacheWaiters() {
	for t, x := range p.mu.cacheWait {
		delete(p.mu.cacheWait, t)
		x.cacheWait = false
		p.requeue(x)
	}
}
