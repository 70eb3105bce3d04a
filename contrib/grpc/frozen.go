package chubbygrpc

import (
	"context"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"

	"github.com/chubbygo/chubby/internal/frontend/serving"
)

var errFrozen = status.Error(codes.Unavailable,
	"the leader was replaced and does not respond; the call may have been executed")

// invokeUnlessFrozen calls invoke, and cancels it if the call was sent to a leader that is replaced
// and frozen. A call that is not sent yet keeps waiting, and goes to the next leader.
func (b *leaderBuilder) invokeUnlessFrozen(
	ctx context.Context, cc *grpc.ClientConn, invoke func(context.Context) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err := invoke(context.WithValue(ctx, trackedCallKey{}, &trackedCall{builder: b, conn: cc, cancel: cancel}))
	if status.Code(err) == codes.Canceled && context.Cause(ctx) == errFrozen {
		return errFrozen
	}
	return err
}

type trackedCallKey struct{}

// trackedCall is a unary call or a stream. gRPC may make several attempts at it, one at a time.
type trackedCall struct {
	builder    *leaderBuilder
	conn       *grpc.ClientConn
	leader     atomic.Pointer[serving.Leader] // of the newest attempt
	cancel     context.CancelCauseFunc        // nil for a stream
	endAttempt func()                         // nil unless an attempt is being watched
}

// recordLeader runs before an attempt is sent, and waits until gRPC has the leader's address. Until
// then gRPC uses the former leader's connection, and nothing would end the call if that one is frozen.
// It looks again after each wait, because the leader may have changed.
func (c *trackedCall) recordLeader(ctx context.Context) {
	w := c.builder.findWatch(c.conn)
	for {
		l := w.knownLeader()
		if c.leader.Swap(l) == l || l == nil {
			return
		}
		select {
		case <-(*w.updating.Load()).Done():
		case <-ctx.Done():
		}
	}
}

// watchAttempt watches an attempt of a unary call that was just sent to peer.
func (c *trackedCall) watchAttempt(ctx context.Context, peer net.Addr) {
	w, l := c.builder.findWatch(c.conn), c.leader.Load()
	if c.cancel == nil || w == nil || l == nil || peer == nil {
		return
	}
	ctx, end := context.WithCancel(ctx)
	stop := l.AfterReplaced(serving.Silence, func() {
		if w.prober.Load().awaitFrozen(ctx, l, peer) {
			c.cancel(errFrozen)
		}
	})
	c.endAttempt = func() {
		stop()
		end()
	}
}

// attemptHandler is a stats.Handler, because gRPC has no other way to say when a call is sent.
type attemptHandler struct{}

func (attemptHandler) HandleRPC(ctx context.Context, event stats.RPCStats) {
	c, ok := ctx.Value(trackedCallKey{}).(*trackedCall)
	if !ok {
		return
	}
	switch event := event.(type) {
	case *stats.Begin, *stats.DelayedPickComplete: // the second follows a wait for a connection
		c.recordLeader(ctx)
	case *stats.OutHeader:
		c.watchAttempt(ctx, event.RemoteAddr)
	case *stats.End:
		if c.endAttempt != nil {
			c.endAttempt()
			c.endAttempt = nil
		}
	}
}

func (attemptHandler) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (attemptHandler) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (attemptHandler) HandleConn(context.Context, stats.ConnStats)                       {}
