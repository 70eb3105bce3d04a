package chubbygrpc

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/stats"

	"github.com/chubbygo/chubby/internal/frontend/serving"
)

// trackedCall is a unary call or a stream. gRPC may make several attempts at it, one at a time, and
// each attempt can go to another leader. The interceptors see only the whole call, so they put a
// trackedCall into its context, where attemptHandler finds it.
type trackedCall struct {
	builder    *leaderBuilder
	conn       *grpc.ClientConn
	leader     atomic.Pointer[serving.Leader] // of the newest attempt; nil if none is known
	cancel     context.CancelCauseFunc        // nil for a stream, which clientStream ends instead
	endAttempt func()                         // nil unless an attempt is being watched
}

type trackedCallKey struct{}

// recordLeader notes the leader to which an attempt is about to go.
//
// The watch knows a new leader a moment before gRPC does. An attempt in that moment would go to the
// former leader but count as the new leader's, so nothing would end it if the former leader is
// frozen. recordLeader therefore waits for gRPC, and starts over if the leader changes meanwhile.
func (c *trackedCall) recordLeader(ctx context.Context) {
	for {
		l := c.builder.findLeader(c.conn)
		c.builder.awaitUpdate(ctx, c.conn)
		if c.builder.findLeader(c.conn) == l {
			c.leader.Store(l)
			return
		}
	}
}

// hasMissedChange reports whether an attempt that was just sent has been held up for a whole change
// of the leader, as by another stats.Handler. It has then found the next leader's connection ready.
// An earlier handler that holds up OutHeader looks the same, so only its deadline ends such a call to
// a frozen leader.
func (c *trackedCall) hasMissedChange() bool {
	l := c.leader.Load()
	return (l == nil || l.Replaced.Err() != nil) && c.conn.GetState() == connectivity.Ready
}

// attemptHandler is a stats.Handler, because gRPC has no other way to say when a call is sent.
type attemptHandler struct{}

func (attemptHandler) HandleRPC(ctx context.Context, event stats.RPCStats) {
	c, ok := ctx.Value(trackedCallKey{}).(*trackedCall)
	if !ok {
		return
	}
	switch event := event.(type) {
	case *stats.Begin:
		c.recordLeader(ctx)
	case *stats.DelayedPickComplete: // the attempt has waited for a connection, maybe to a later leader
		c.recordLeader(ctx)
	case *stats.OutHeader:
		if c.hasMissedChange() {
			c.recordLeader(ctx)
		}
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
