package chubbygrpc

import (
	"context"
	"net"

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
	err := invoke(context.WithValue(ctx, unaryCallKey{}, &unaryCall{builder: b, conn: cc, cancel: cancel}))
	if status.Code(err) == codes.Canceled && context.Cause(ctx) == errFrozen {
		return errFrozen
	}
	return err
}

type unaryCallKey struct{}

// unaryCall is a call in invokeUnlessFrozen. gRPC may make several attempts at it, one at a time.
type unaryCall struct {
	builder    *leaderBuilder
	conn       *grpc.ClientConn
	cancel     context.CancelCauseFunc
	endAttempt func() // nil unless an attempt is being watched
}

// watchAttempt watches an attempt that was just sent to the present leader, at peer.
func (c *unaryCall) watchAttempt(ctx context.Context, peer net.Addr) {
	w, l := c.builder.findWatch(c.conn), c.builder.findLeader(c.conn)
	if w == nil || l == nil || peer == nil {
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
	c, ok := ctx.Value(unaryCallKey{}).(*unaryCall)
	if !ok {
		return
	}
	switch event := event.(type) {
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
