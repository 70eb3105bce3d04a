package chubbygrpc_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/pickfirst"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"

	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
)

// These options stretch the moment in which the watch knows a new leader and gRPC does not.
var (
	updateSlowly     = registerSlowBalancer(100 * time.Millisecond)
	updateVerySlowly = registerSlowBalancer(5 * time.Second)
)

// registerSlowBalancer returns the option of a connection that takes delay for each new leader.
func registerSlowBalancer(delay time.Duration) grpc.DialOption {
	builder := slowBuilder{delay}
	balancer.Register(builder)
	return grpc.WithDefaultServiceConfig(fmt.Sprintf(`{"loadBalancingConfig": [{%q: {}}]}`, builder.Name()))
}

type slowBuilder struct{ delay time.Duration }

func (b slowBuilder) Name() string { return fmt.Sprint("slow_", b.delay) }

func (b slowBuilder) Build(cc balancer.ClientConn, options balancer.BuildOptions) balancer.Balancer {
	return &slowBalancer{Balancer: balancer.Get(pickfirst.Name).Build(cc, options), delay: b.delay}
}

// slowBalancer is gRPC's default balancer, but delays each update after the first.
type slowBalancer struct {
	balancer.Balancer
	delay   time.Duration
	updated bool
}

func (b *slowBalancer) UpdateClientConnState(state balancer.ClientConnState) error {
	if b.updated {
		time.Sleep(b.delay)
	}
	b.updated = true
	return b.Balancer.UpdateClientConnState(state)
}

// awaitLeader returns when node 2 has seen that server leads.
func (s *shop) awaitLeader(server *shopServer) {
	for leader, err := range s.cell.Node(2).ObserveLeader(s.t.Context(), orders) {
		if err != nil {
			s.t.Fatal(err)
		}
		if string(leader.Value) == server.addr {
			return
		}
	}
}

// respondAfter returns a handler that is quiet for d, and then sends one message.
func respondAfter(d time.Duration) func(grpc.ServerStream) error {
	return func(stream grpc.ServerStream) error {
		time.Sleep(d)
		return stream.SendMsg(new(message))
	}
}

func (s *shop) wantCode(what string, got *status.Status, want codes.Code) {
	s.t.Helper()
	if got.Code() != want {
		s.t.Errorf("%s ends with %v, want %v", what, got, want)
	}
}

// freezingListener belongs to a server that sends nothing once frozen is set.
type freezingListener struct {
	net.Listener
	frozen *atomic.Bool
}

func (l freezingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return freezingConn{conn, l.frozen}, nil
}

type freezingConn struct {
	net.Conn
	frozen *atomic.Bool
}

func (c freezingConn) Write(p []byte) (int, error) {
	if c.frozen.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// A call that starts just after a frozen leader was replaced goes to the next leader.
func TestCallJustAfterFailoverAvoidsFrozenLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = respondAfter(10 * time.Second)
		var frozen atomic.Bool
		s.wrap = func(l net.Listener) net.Listener { return freezingListener{l, &frozen} }
		s.start(0)
		s.wrap = nil
		next := s.start(1)
		conn := s.dialLeader(updateSlowly)
		s.wantCode("the first call", s.call(conn, "Order"), codes.OK)
		frozen.Store(true)
		s.cell.Stall(0)
		defer s.cell.Resume(0)
		s.awaitLeader(next)
		var callers sync.WaitGroup
		for late := 10 * time.Millisecond; late < 150*time.Millisecond; late += 10 * time.Millisecond {
			time.Sleep(10 * time.Millisecond)
			callers.Go(func() { s.wantCode(fmt.Sprint("a call after ", late), s.call(conn, "Order"), codes.OK) })
			callers.Go(func() { s.wantCode(fmt.Sprint("a stream after ", late), s.read(conn, "Feed"), codes.OK) })
		}
		callers.Wait()
	})
}

// A connection that is slow to leave a former leader does not hold up another one with the same options.
func TestSlowUpdateHoldsUpNoOtherConnection(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		former, next := s.start(0), s.start(1)
		dial := func(options ...grpc.DialOption) *grpc.ClientConn {
			conn := s.dial("chubby-leader://"+orders, options...)
			s.wantCode("the first call", s.call(conn, "Order"), codes.OK)
			return conn
		}
		shared := chubbygrpc.ToLeader(s.cell.Node(2).Client)
		for range 5 {
			dial(append(shared, updateVerySlowly)...)
		}
		quick := dial(shared...)
		former.resign()
		s.awaitLeader(next)
		replaced := time.Now()
		time.Sleep(10 * time.Millisecond)
		s.wantCode("the call", s.call(quick, "Order"), codes.OK)
		if took := time.Since(replaced); took > time.Second {
			t.Errorf("the call ends %v after the change of the leader, want at most 1s", took)
		}
		time.Sleep(5 * time.Second) // the slow updates end
	})
}

// A stream that has waited for a connection belongs to the leader that it has reached, and may be quiet.
func TestWaitingStreamBelongsToNextLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = receiveAll(0)
		s.start(0)
		s.start(1)
		s.cell.Partition([]int{0})
		s.wantCode("the upload", s.upload(3), codes.OK)
	})
}

// slowToken is a credential that takes 3 s to fetch.
type slowToken struct{}

func (slowToken) RequireTransportSecurity() bool { return false }

func (slowToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	time.Sleep(3 * time.Second)
	return nil, nil
}

// A stream whose leader changes while it fetches its credentials belongs to the next leader.
func TestStreamWithSlowCredentialsBelongsToNextLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = respondAfter(10 * time.Second)
		former := s.start(0)
		s.start(1)
		s.after(time.Second, former.resign)
		stream, err := s.dialLeader(grpc.WithPerRPCCredentials(slowToken{})).
			NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true}, "/shop/Upload")
		if err == nil {
			err = stream.SendMsg(new(message))
		}
		if err == nil {
			err = stream.RecvMsg(new(message))
		}
		s.wantCode("the upload", status.Convert(err), codes.OK)
	})
}

// slowBeginning is a stats.Handler that holds each attempt up for 3 s before gRPC chooses its connection.
type slowBeginning struct{}

func (slowBeginning) HandleRPC(_ context.Context, event stats.RPCStats) {
	if _, ok := event.(*stats.Begin); ok {
		time.Sleep(3 * time.Second)
	}
}

func (slowBeginning) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (slowBeginning) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (slowBeginning) HandleConn(context.Context, stats.ConnStats)                       {}

// A stream that another stats handler holds up during a change of the leader belongs to the next leader.
func TestHeldUpStreamBelongsToNextLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = respondAfter(10 * time.Second)
		former := s.start(0)
		s.start(1)
		options := append(chubbygrpc.ToLeader(s.cell.Node(2).Client), grpc.WithStatsHandler(slowBeginning{}))
		conn := s.dial("chubby-leader://"+orders, options...)
		s.wantCode("the first call", s.call(conn, "Order"), codes.OK)
		s.after(time.Second, former.resign)
		s.after(2*time.Second, conn.Connect)
		stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true}, "/shop/Upload")
		if err == nil {
			err = stream.SendMsg(new(message))
		}
		if err == nil {
			err = stream.RecvMsg(new(message))
		}
		s.wantCode("the upload", status.Convert(err), codes.OK)
	})
}

// moveFirstStream starts two servers, of which the first resigns after 2 s. It then refuses a stream
// with Unavailable, so that a retry policy moves the stream to the second, where next handles it.
func (s *shop) moveFirstStream(next func(grpc.ServerStream) error) {
	var first sync.Once
	s.feed = func(stream grpc.ServerStream) error {
		handle := next
		first.Do(func() {
			handle = func(stream grpc.ServerStream) error {
				<-stream.Context().Done()
				return status.Error(codes.Unavailable, "shutting down")
			}
		})
		return handle(stream)
	}
	former := s.start(0)
	s.start(1)
	s.after(2*time.Second, former.resign)
}

// A server stream that a retry policy has moved to the next leader may be quiet there.
func TestMovedServerStreamMayBeQuiet(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		respond := respondAfter(10 * time.Second)
		s.moveFirstStream(func(stream grpc.ServerStream) error {
			if err := respond(stream); err != nil {
				return err
			}
			return respond(stream)
		})
		s.wantCode("the stream", s.read(s.dialLeader(retryQuickly), "Feed"), codes.OK)
	})
}

// A server stream that a retry policy has moved ends with Unavailable if its new leader is replaced
// too, and sends nothing.
func TestMovedServerStreamEndsWithItsNewLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		thaw := make(chan struct{})
		defer close(thaw)
		s.moveFirstStream(func(grpc.ServerStream) error {
			<-thaw
			return nil
		})
		const lasts = 20 * time.Second
		s.after(lasts, s.endLeaderSession)
		began := time.Now()
		s.wantCode("the stream", s.read(s.dialLeader(retryQuickly), "Feed"), codes.Unavailable)
		if took := time.Since(began); took < lasts || took > lasts+8*time.Second {
			t.Errorf("the stream ends after %v, want %v, and then at most a lease of 6s and a short wait", took, lasts)
		}
	})
}

// A bidirectional stream can send nothing after a change of the leader, so it ends with Unavailable
// even if a retry policy has moved it.
func TestMovedBidirectionalStreamEnds(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.moveFirstStream(receiveAll(0))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		// The server takes Feed for a server stream, and so does not forbid the retry.
		stream, err := s.dialLeader(retryQuickly).NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/shop/Feed")
		if err != nil {
			t.Fatal(err)
		}
		s.wantCode("the stream", status.Convert(stream.RecvMsg(new(message))), codes.Unavailable)
		if err := stream.SendMsg(new(message)); err != io.EOF {
			t.Errorf("SendMsg returns %v, want io.EOF", err)
		}
	})
}
