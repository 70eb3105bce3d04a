package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// The way of forwarded commands, and who waits for whom:
//
//	proposer.fillFrame     what is urgent travels in frames of its own
//	  proposer.forwardFrame  one of the few frames; one that is slow makes room for the next
//	    Node.answerForward     at the leader, whose queue they join: the frame is answered when all of it is
//	      proposer.giveBack      or when some are, and others have to wait for a client's cache, or for the log
//	  proposer.forwardAlone  those wait in frames of their own

// fillFrame takes from one queue what fits into a frame. Called with mu held, when one of them leaves.
func (p *proposer) fillFrame(b *batch) {
	queue := &p.mu.normal
	b.frame = &p.mu.frames
	if p.maySend(p.mu.urgent, p.mu.urgentFrames) {
		queue, b.frame = &p.mu.urgent, &p.mu.urgentFrames
	}
	p.fill(b, queue)
	*b.frame++
}

// maySend reports whether what is in a queue may leave beside so many frames. Called with mu held.
func (p *proposer) maySend(queue []*proposal, frames int) bool {
	return len(queue) > 0 && frames < fewFrames
}

// forwardFrame forwards a batch. If that took long, another goroutine has taken this one's place, and it reports false.
func (p *proposer) forwardFrame(b *batch, r route) bool {
	slow := time.AfterFunc(framePatience, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if b.frame != nil {
			*b.frame--
			b.frame = nil
			p.node.GoRaft(p.run)
		}
	})
	p.forward(b, r)
	slow.Stop()
	p.mu.Lock()
	defer p.mu.Unlock()
	if b.frame == nil {
		return false
	}
	*b.frame--
	b.frame = nil
	return true
}

// forwardAlone forwards one command in a frame of its own, unless this node leads or knows no leader. Called with mu held.
func (p *proposer) forwardAlone(x *proposal) bool {
	r, b := p.mu.route, &batch{props: []*proposal{x}, commands: 1, bytes: int64(len(x.raw))}
	if r.term != nil || r.server == "" || !p.node.TryGoRaft(func() { p.forward(b, r) }) {
		return false
	}
	p.mu.commands += b.commands
	p.mu.bytes += b.bytes
	return true
}

// forward sends a batch to the cell leader in one frame and completes it with the answers. A frame that certainly did
// not arrive is refused; one that perhaps did, without an answer, has an unknown outcome.
func (p *proposer) forward(b *batch, r route) {
	frame := make([]byte, 0, int(b.bytes)+6*len(b.props))
	for _, x := range b.props {
		frame = wire.AppendCommand(frame, x.urgent, x.raw)
	}
	answer, err := p.node.transport.CallWithin(r.ctx, r.server, p.node.CallTimeout(), wire.KindForward, frame)
	p.mu.Lock()
	p.leave(b)
	p.mu.Unlock()
	if err != nil {
		s := wire.Unknown
		if errors.Is(err, transport.ErrNotSent) {
			s = wire.Refused
		}
		for _, x := range b.props {
			x.complete(s, nil)
		}
		return
	}
	var refused []*proposal
	for i, x := range b.props {
		s, result, rest, err := wire.ParseOutcome(answer)
		if err != nil {
			p.node.log.Warn("answer of the cell leader makes no sense", "leader", transport.NodeID(r.server), "err", err)
			for _, y := range append(refused, b.props[i:]...) {
				y.complete(wire.Unknown, nil)
			}
			return
		}
		answer = rest
		if s == wire.Refused {
			refused = append(refused, x)
		} else {
			x.complete(s, &result)
		}
	}
	for _, x := range refused {
		// A node that does not lead refuses all commands. The leader refuses only those that would delay the answers to the others.
		x.alone = len(refused) < len(b.props)
		x.complete(wire.Refused, nil)
	}
}

// answerForward is the leader's side: it puts the commands of another node into its own queue and answers when all of
// them are decided. What has to wait while others are decided it gives back.
func (n *Node) answerForward(ctx context.Context, _ transport.PeerInfo, frame []byte) ([]byte, error) {
	count := 0
	for rest := frame; len(rest) > 0; count++ {
		_, raw, next, err := wire.NextCommand(rest)
		if err != nil || count == wire.CommandsMax || len(raw) > command.Max {
			return nil, fmt.Errorf("%w: a frame of forwarded commands", wire.ErrMessage)
		}
		rest = next
	}
	if count == 0 {
		return nil, nil
	}
	g := &group{first: make(chan struct{}), done: make(chan struct{})}
	list, _ := n.proposer.lists.Get().(*[]proposal)
	if list == nil {
		list = new([]proposal)
	}
	props := slices.Grow(*list, count)[:count]
	for i := range props {
		x := &props[i]
		x.urgent, x.raw, frame, _ = wire.NextCommand(frame)
		x.group = g
	}
	g.size = len(props)
	g.left.Store(int64(len(props)))
	if n.stalled() || n.proposer.enqueueGroup(allowed(props)) == wire.Refused {
		answer := make([]byte, len(props))
		for i := range answer {
			answer[i] = byte(wire.Refused)
		}
		return answer, nil
	}
	if err := n.awaitGroup(ctx, g); err != nil {
		return nil, err // nobody waits for the answer any more
	}
	answer := make([]byte, 0, 48*len(props))
	for i := range props {
		n := len(answer)
		answer = wire.AppendOutcome(answer, props[i].status, &props[i].result)
		if left := len(props) - i - 1; len(answer)+left > wire.MaxRPCPayload-answerOverhead {
			answer = append(answer[:n], byte(wire.Unknown)) // it is asked for again, in another frame
		}
	}
	clear(props) // all are decided, so nobody else knows them any more
	*list = props[:0]
	n.proposer.lists.Put(list)
	return answer, nil
}

// awaitGroup waits until all commands of a frame are decided.
func (n *Node) awaitGroup(ctx context.Context, g *group) error {
	select {
	case <-g.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-g.first:
	}
	select {
	case <-g.done: // nearly always: one entry had all of them
		return nil
	default:
	}
	late := time.NewTicker(framePatience)
	defer late.Stop()
	for {
		select {
		case <-g.done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-late.C:
			n.proposer.giveBack(g) // again and again: what is in the queue now may have to wait later
		}
	}
}

// giveBack refuses those of a frame's commands that wait for something else than their turn.
func (p *proposer) giveBack(g *group) {
	var back []*proposal
	mine := func(x *proposal) bool { return x.group == g }
	p.mu.Lock()
	for t, x := range p.mu.cacheWait {
		if mine(x) {
			delete(p.mu.cacheWait, t)
			x.cacheWait = false
			back = append(back, x)
		}
	}
	p.discount(back)
	if p.mu.logFull {
		back = p.takeOut(&p.mu.normal, mine, back)
	}
	p.mu.Unlock()
	for _, x := range back {
		x.admission.End()
		x.complete(wire.Refused, nil)
	}
}

// answerOverhead is more than a frame has besides the answer.
const answerOverhead = 64

// allowed refuses what only the cell leader itself may decide, and gives the rest. An honest node sends such a command
// when it has just lost the leadership in which it decided it; the leader that it reaches now has its own.
func allowed(props []proposal) []*proposal {
	kept := make([]*proposal, 0, len(props))
	for i := range props {
		p := &props[i]
		if command.ForLeader(p.raw) {
			p.complete(wire.Refused, nil)
		} else {
			kept = append(kept, p)
		}
	}
	return kept
}
