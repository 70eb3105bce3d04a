package member

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/transport"
)

// The way of a linearizable read:
//
//	Node.Read          the caller's goroutine
//	  Term.ReadIndex      on the cell leader: note the commit index, join a confirm round
//	  indexReader.index   elsewhere: one question to the leader for all who wait, which does the same there
//	Node.at             wait until that index is applied here, take the root
//
// Everything acknowledged before the read began is at or below the index: acknowledgements follow Apply, and what is
// applied is committed. And the leader that gave the index led after the read began, so nobody else had acknowledged
// anything newer by then.

// Read returns a root that has everything acknowledged, by any node, before the call.
func (n *Node) Read(ctx context.Context) (*state.State, error) {
	if err := rule.Ended(ctx); err != nil {
		return nil, err
	}
	tries := attempts{pause: pace.Retries()}
	for {
		r := n.proposer.route()
		var index uint64
		var err error
		switch {
		case r.term == nil:
			index, err = n.indexReader.index(ctx)
		case n.opts.CacheBytes > 0:
			index, err = r.term.LocalIndex(ctx)
		default:
			index, err = r.term.ReadIndex(ctx)
		}
		if err == nil {
			pace.Yield()
			root, err := n.at(ctx, index)
			if err != nil && ctx.Err() != nil {
				err = &behindError{has: n.Root().Index(), needs: index, why: n.why(), err: err}
			}
			return root, err
		}
		if n.Stopped() {
			return nil, n.StopCause()
		}
		if tries.began.IsZero() {
			tries.began = time.Now() // not before: most reads need no clock
		}
		if err := n.again(ctx, &tries, r.changed, nil); err != nil {
			return nil, err
		}
	}
}

// Ready waits until everything that was acknowledged before the call is applied here.
func (n *Node) Ready(ctx context.Context) error {
	select {
	case <-n.running:
	case <-n.Halted():
		return n.StopCause()
	case <-ctx.Done():
		return fmt.Errorf("%w: the cell is not founded: %w", fault.ErrNoLeader, ctx.Err())
	}
	root, err := n.Read(ctx)
	if err == nil {
		n.updateAge(root) // the goroutine that applied it may not have come to that, and FastGet would know nothing
	}
	return err
}

// behindError means that the cell leader answered in time, and this node had not applied what it named. Programs look for
// ErrNoQuorum when a read is not answered, so that is in its chain; but nothing is wrong with the cell, and the text does not say so.
type behindError struct {
	has, needs uint64 // entries
	why        string // "" = not known
	err        error
}

func (e *behindError) Error() string {
	text := fmt.Sprintf("this node has yet to catch up with the cell, from entry %d to %d: %v", e.has, e.needs, e.err)
	if e.why != "" {
		text += ": " + e.why
	}
	return text
}

func (e *behindError) Unwrap() []error { return []error{fault.ErrNoQuorum, e.err} }

// answerReadIndex is the leader's side of indexReader.
func (n *Node) answerReadIndex(ctx context.Context, _ transport.PeerInfo, _ []byte) ([]byte, error) {
	term := n.proposer.route().term
	if term == nil || n.stalled() {
		return nil, transport.ErrNotLeader
	}
	index, err := term.ReadIndex(ctx)
	if err != nil {
		return nil, transport.ErrNotLeader
	}
	return binary.LittleEndian.AppendUint64(nil, index), nil
}

// indexReader asks the cell leader for read indexes, one question at a time for all callers that have come meanwhile. Like a
// confirm round, a question serves only those who came before it was sent.
type indexReader struct {
	node *Node
	wake chan struct{} // cap 1: next is not nil

	mu struct {
		sync.Mutex
		next *indexRequest
	}
}

// indexRequest is one request for a read index. index is set before done is closed.
type indexRequest struct {
	done  chan struct{}
	index uint64
}

func newIndexReader(n *Node) *indexReader { return &indexReader{node: n, wake: make(chan struct{}, 1)} }

// index waits for an answer to a question asked after the call, or for ctx, or for this node to become leader itself.
func (r *indexReader) index(ctx context.Context) (uint64, error) {
	r.mu.Lock()
	q := r.mu.next
	if q == nil {
		q = &indexRequest{done: make(chan struct{})}
		r.mu.next = q
		life.Wake(r.wake)
	}
	r.mu.Unlock()
	select {
	case <-q.done:
		return q.index, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-r.node.Halted():
		return 0, r.node.StopCause()
	}
}

// run asks until the node stops. A question is repeated until it is answered, whoever leads by then.
func (r *indexReader) run() {
	n := r.node
	for {
		select {
		case <-r.wake:
		case <-n.Life().Done():
			return
		}
		r.mu.Lock()
		q := r.mu.next
		r.mu.next = nil
		r.mu.Unlock()
		if q == nil {
			continue
		}
		for {
			to := n.proposer.route()
			sent := n.clock.Boot()
			index, err := r.ask(to)
			if err == nil {
				n.confirmed(index, sent) // first: who asked may go on with FastGet
				q.index = index
				close(q.done)
				break
			}
			if n.Life().Err() != nil {
				return
			}
			pause := pace.Retry
			if to.term == nil && to.server == "" {
				pause = n.opts.HeartbeatTimeout // nobody to ask before the route changes
			}
			select {
			case <-to.changed:
			case <-time.After(pause):
			case <-n.Life().Done():
				return
			}
		}
	}
}

func (r *indexReader) ask(to route) (uint64, error) {
	n := r.node
	if to.term != nil {
		return to.term.ReadIndex(to.ctx)
	}
	if to.server == "" {
		return 0, fault.ErrNoLeader
	}
	ctx, cancel := context.WithTimeout(to.ctx, n.CallTimeout())
	defer cancel()
	answer, err := n.transport.Call(ctx, to.server, wire.KindReadIndex, nil)
	if err != nil {
		return 0, err
	}
	if len(answer) != 8 {
		return 0, wire.ErrMessage
	}
	return binary.LittleEndian.Uint64(answer), nil
}
