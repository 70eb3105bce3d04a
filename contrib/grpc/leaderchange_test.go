package chubbygrpc_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
)

// afterHeader is a stats.Handler that calls its function when an attempt has been sent.
type afterHeader struct {
	slowBeginning
	f func()
}

func (h afterHeader) HandleRPC(_ context.Context, event stats.RPCStats) {
	if _, ok := event.(*stats.OutHeader); ok {
		h.f()
	}
}

// A call that a stats handler holds up after it was sent to a frozen leader still ends, if no other leader is ready.
func TestHeldUpCallStaysWithFrozenLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		var frozen atomic.Bool
		s.wrap = func(l net.Listener) net.Listener { return freezingListener{l, &frozen} }
		s.start(0)
		conn := s.dialLeader(grpc.WithStatsHandler(afterHeader{f: func() {
			if frozen.Load() {
				time.Sleep(30 * time.Second) // The leader's session ends meanwhile.
			}
		}}))
		s.wantCode("the first call", s.call(conn, "Order"), codes.OK)
		frozen.Store(true)
		s.cell.Stall(0)
		defer s.cell.Resume(0)
		s.wantCode("the call", s.call(conn, "Order"), codes.Unavailable)
	})
}

// A server stream whose retry finds no leader ends with Unavailable, like a stream without a retry policy.
func TestRetriedServerStreamEndsIfNobodyLeads(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = func(stream grpc.ServerStream) error {
			<-stream.Context().Done()
			return status.Error(codes.Unavailable, "shutting down")
		}
		s.after(2*time.Second, s.start(0).resign)
		s.wantCode("the stream", s.read(s.dialLeader(retryQuickly), "Feed"), codes.Unavailable)
	})
}
