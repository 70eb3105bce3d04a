package server

import (
	"context"
	"fmt"
	"sync"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// keepAliveRelay collects the KeepAlives of remote clients, and sends them to the Raft leader
// together, once per pace.Tick. With a thousand clients this saves most calls and most of the
// leader's confirm rounds. A client counts its lease from the moment it sent the KeepAlive, so the
// delay shortens its lease a little but is safe.
type keepAliveRelay struct {
	node Member
	mu   struct {
		sync.Mutex
		pending []*pendingKeepAlive // nil if no sendPending is scheduled
	}
}

// pendingKeepAlive is one client's KeepAlive that waits for the leader's response. answer and err
// are set before done is closed.
type pendingKeepAlive struct {
	keepAlive wire.KeepAlive
	done      chan struct{}
	answer    []byte
	err       error
}

// forwardKeepAlive adds k to the next batch for the Raft leader, and waits for the response.
func (r *keepAliveRelay) forwardKeepAlive(ctx context.Context, k wire.KeepAlive) ([]byte, error) {
	own := &pendingKeepAlive{keepAlive: k, done: make(chan struct{})}
	r.mu.Lock()
	first := len(r.mu.pending) == 0
	r.mu.pending = append(r.mu.pending, own)
	r.mu.Unlock()
	if first && !r.node.TryGo(r.sendPending) {
		r.takePending() // The node is stopping, so the batch will never be sent.
		return nil, r.node.StopCause()
	}
	select {
	case <-own.done:
		return own.answer, own.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", fault.ErrNoLeader, ctx.Err())
	}
}

func (r *keepAliveRelay) takePending() []*pendingKeepAlive {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.mu.pending
	r.mu.pending = nil
	return list
}

// sendPending waits for the next tick, sends the pending KeepAlives to the Raft leader, and gives
// each client its response.
func (r *keepAliveRelay) sendPending() {
	_ = life.Pause(r.node.Life(), r.node, pace.UntilNextTick(pace.Tick)) // shorter if the node stops
	list := r.takePending()
	ctx, cancel := context.WithTimeout(r.node.Life(), wire.AnswerTime)
	defer cancel()
	sessions, holds, err := r.askLeader(ctx, list)
	for _, x := range list {
		x.err = err
		if err == nil {
			n, m := len(x.keepAlive.Sessions), len(x.keepAlive.Holds)
			x.answer = append(append(make([]byte, 0, n+m), sessions[:n]...), holds[:m]...)
			sessions, holds = sessions[n:], holds[m:]
		}
		close(x.done)
	}
}

// askLeader sends the KeepAlives to the Raft leader. It returns the leader's responses, one byte
// for each session and for each held lock, in the order of list.
func (r *keepAliveRelay) askLeader(ctx context.Context, list []*pendingKeepAlive) (sessions, holds []byte, err error) {
	var all wire.KeepAlive
	for _, x := range list {
		all.Sessions = append(all.Sessions, x.keepAlive.Sessions...)
		all.Holds = append(all.Holds, x.keepAlive.Holds...)
	}
	for _, part := range wire.SplitKeepAlive(all) {
		answer, err := r.node.Renew(ctx, &part)
		if err != nil {
			return nil, nil, err
		}
		if len(answer) != len(part.Sessions)+len(part.Holds) {
			return nil, nil, fmt.Errorf("%w: an answer to a KeepAlive", wire.ErrMessage)
		}
		sessions = append(sessions, answer[:len(part.Sessions)]...)
		holds = append(holds, answer[len(part.Sessions):]...)
	}
	return sessions, holds, nil
}
