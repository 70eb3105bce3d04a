package chubbygrpc_test

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
)

// retryUnavailable is the option of a client that repeats calls which end with Unavailable.
var retryUnavailable = grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "retryPolicy": {"maxAttempts": 4,
	"initialBackoff": "1s", "maxBackoff": "1s", "backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`)

// shop is a gRPC service in virtual time. Its servers run on the machines of the nodes, so the
// faults of the cell hit them too. Set its functions before you start a server.
type shop struct {
	t    *testing.T
	cell *chubbytest.Cell

	order  func(ctx context.Context, server int) error // handles a unary call; nil succeeds at once
	feed   func(grpc.ServerStream) error               // handles a stream
	linger time.Duration                               // delays each unary result after Leader.Unary
	wrap   func(net.Listener) net.Listener             // wraps the listener of each server, unless it is nil

	wrapDialled func(net.Conn) net.Conn // wraps each connection of a client, unless it is nil
	// credentials are those of each client. The default is no TLS.
	credentials credentials.TransportCredentials

	orders atomic.Int32 // the unary calls that were executed
	dials  atomic.Int32 // the connections that clients have tried to open
}

func inShop(t *testing.T, f func(t *testing.T, s *shop)) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.HeartbeatTimeout, o.SessionLease = time.Second, 6*time.Second })
		cell.Leader()
		f(t, &shop{t: t, cell: cell, credentials: insecure.NewCredentials()})
	})
}

// recoverable is a panic that a shop turns into an error, as a recovery interceptor does.
type recoverable struct{ err error }

func recoverInto(err *error) {
	switch p := recover().(type) {
	case nil:
	case recoverable:
		*err = p.err
	default:
		panic(p)
	}
}

// shopServer is one process of a shop.
type shopServer struct {
	*grpc.Server
	leader chubbygrpc.Leader
	addr   string
	resign func() // cancels RunLeader, and waits for it
}

// listen starts a server on the machine of node i. It does not campaign.
func (s *shop) listen(i int) *shopServer {
	listener := s.cell.Listen(i, 7000)
	if s.wrap != nil {
		listener = s.wrap(listener)
	}
	server := &shopServer{addr: listener.Addr().String()}
	server.leader.Needs = func(method string) bool { return !strings.HasSuffix(method, "/Anywhere") }
	order := func(ctx context.Context, request any) (any, error) {
		s.orders.Add(1)
		if s.order == nil {
			return request, nil
		}
		return request, s.order(ctx, i)
	}
	unary := func(name string) grpc.MethodDesc {
		info := &grpc.UnaryServerInfo{FullMethod: "/shop/" + name}
		return grpc.MethodDesc{MethodName: name, Handler: func(_ any, ctx context.Context, _ func(any) error, _ grpc.UnaryServerInterceptor) (_ any, err error) {
			defer time.Sleep(s.linger)
			defer recoverInto(&err)
			return server.leader.Unary(ctx, new(message), info, order)
		}}
	}
	feed := func(_ any, stream grpc.ServerStream) error { return s.feed(stream) }
	server.Server = grpc.NewServer(grpc.StreamInterceptor(server.leader.Stream), grpc.WaitForHandlers(true))
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "shop",
		Methods:     []grpc.MethodDesc{unary("Order"), unary("Anywhere")},
		Streams: []grpc.StreamDesc{
			{StreamName: "Feed", Handler: feed, ServerStreams: true},
			{StreamName: "Upload", Handler: feed, ClientStreams: true},
		},
	}, nil)
	go server.Serve(listener)
	s.t.Cleanup(server.Stop)
	return server
}

// start starts a server on the machine of node i, and gives it a second to campaign.
func (s *shop) start(i int) *shopServer {
	server, node := s.listen(i), s.cell.Node(i)
	ctx, cancel := context.WithCancel(s.t.Context())
	var campaign sync.WaitGroup
	campaign.Go(func() { _ = node.RunLeader(ctx, orders, []byte(server.addr), server.leader.Lead) })
	server.resign = func() {
		cancel()
		campaign.Wait()
	}
	s.t.Cleanup(server.resign)
	time.Sleep(time.Second)
	return server
}

// dial connects to target from the machine of node 2.
func (s *shop) dial(target string, options ...grpc.DialOption) *grpc.ClientConn {
	dial := s.cell.Transport(2).DialContext
	conn, err := grpc.NewClient(target, append(options, grpc.WithTransportCredentials(s.credentials),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			s.dials.Add(1)
			conn, err := dial(ctx, "tcp", addr)
			if err == nil && s.wrapDialled != nil {
				conn = s.wrapDialled(conn)
			}
			return conn, err
		}))...)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { conn.Close() })
	return conn
}

// dialLeader connects to the leader, which it looks up with node 2.
func (s *shop) dialLeader(options ...grpc.DialOption) *grpc.ClientConn {
	return s.dial("chubby-leader://"+orders, append(options, chubbygrpc.ToLeader(s.cell.Node(2).Client)...)...)
}

// call makes a unary call, with a deadline of three minutes.
func (s *shop) call(conn *grpc.ClientConn, method string) *status.Status {
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Minute)
	defer cancel()
	return status.Convert(conn.Invoke(ctx, "/shop/"+method, new(message), new(message), grpc.WaitForReady(true)))
}

// read opens a stream, and returns its status when it has ended. Its deadline is ten minutes.
func (s *shop) read(conn *grpc.ClientConn, method string) *status.Status {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Minute)
	defer cancel()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/shop/"+method)
	for err == nil {
		err = stream.RecvMsg(new(message))
	}
	if err == io.EOF {
		err = nil
	}
	return status.Convert(err)
}

// after calls f in the background after d. The test waits for f when it ends.
func (s *shop) after(d time.Duration, f func()) {
	var running sync.WaitGroup
	running.Go(func() {
		time.Sleep(d)
		f()
	})
	s.t.Cleanup(running.Wait)
}

// endLeaderSession takes the leadership from the leader without a drain.
func (s *shop) endLeaderSession() {
	leader, err := s.cell.Node(2).Leader(s.t.Context(), orders)
	if err == nil {
		err = s.cell.Node(2).EndSession(s.t.Context(), leader.Session)
	}
	if err != nil {
		s.t.Error(err)
	}
}
