package chubbygrpc

import (
	"context"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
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
