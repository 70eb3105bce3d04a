package chubbygrpc_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
	"github.com/chubbygo/chubby/fence"
)

const orders = "/orders/leader"

// resource is the store that the leader writes to. It rejects stale fencing tokens, and counts how
// often each order was executed.
type resource struct {
	healthpb.UnimplementedHealthServer
	mu    sync.Mutex
	guard fence.Guard
	made  map[string]int
}

func (s *resource) Check(ctx context.Context, order *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	time.Sleep(rand.N(2 * time.Millisecond)) // simulate work
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.guard.Check(chubbygrpc.Leadership(ctx).Sequencer()); err != nil {
		return nil, err
	}
	s.made[order.Service]++
	return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVING}, nil
}

// Watch sends one message, and keeps the stream open until its context is cancelled.
func (s *resource) Watch(_ *healthpb.HealthCheckRequest, stream grpc.ServerStreamingServer[healthpb.HealthCheckResponse]) error {
	if err := stream.Send(&healthpb.HealthCheckResponse{}); err != nil {
		return err
	}
	<-stream.Context().Done()
	return status.Error(codes.Aborted, context.Cause(stream.Context()).Error())
}

// replica is one process of a service.
type replica struct {
	node   int
	addr   string
	leader chubbygrpc.Leader
	server *grpc.Server
	stop   context.CancelFunc
	ended  chan error // receives the result of RunLeader
}

func start(t *testing.T, cell *chubbytest.Cell, i int, next healthpb.HealthServer, drain time.Duration, opts ...chubby.LockOption) *replica {
	t.Helper()
	node := cell.Node(i)
	if err := node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &replica{node: i, addr: l.Addr().String(), ended: make(chan error, 1)}
	r.leader.Drain = drain
	r.server = grpc.NewServer(grpc.ChainUnaryInterceptor(r.leader.Unary), grpc.ChainStreamInterceptor(r.leader.Stream))
	healthpb.RegisterHealthServer(r.server, next)
	go r.server.Serve(l)
	t.Cleanup(r.server.Stop)
	var ctx context.Context
	ctx, r.stop = context.WithCancel(context.Background())
	go func() { r.ended <- node.RunLeader(ctx, orders, []byte(r.addr), r.leader.Lead, opts...) }()
	return r
}

// resign cancels RunLeader and waits for it to return, as a program does first at shutdown.
func (r *replica) resign() {
	r.stop()
	<-r.ended
}

// While the leadership is handed from server to server under load, every gRPC call succeeds and is
// executed exactly once.
func TestSwitchoverLosesNoCall(t *testing.T) {
	cell := chubbytest.NewCell(t, 3)
	cell.Leader()
	next := &resource{made: make(map[string]int)}
	for i := range 3 {
		defer start(t, cell, i, next, 0, chubby.Priority(0)).resign()
	}
	observer := cell.Dial()
	conn, err := grpc.NewClient("chubby-leader://"+orders, append(chubbygrpc.ToLeader(observer), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for list := []chubby.Candidate{}; len(list) < 3; time.Sleep(10 * time.Millisecond) {
		if list, _, err = observer.Candidates(t.Context(), orders); err != nil {
			t.Fatal(err)
		}
	}

	ctx, stop := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	for c := range 4 {
		callers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				if _, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{Service: fmt.Sprint(c, ".", n)}); err != nil {
					t.Errorf("a call failed: %v", err)
				}
			}
		})
	}
	for i := range 9 {
		if err := observer.Switchover(ctx, orders, fmt.Sprint("n", i%3)); err != nil {
			t.Error(err)
		}
		if _, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{Service: fmt.Sprint("after ", i)}); err != nil {
			t.Errorf("a call failed: %v", err)
		}
	}
	stop()
	callers.Wait()
	for order, times := range next.made {
		if times != 1 {
			t.Errorf("order %s was made %d times", order, times)
		}
	}
}

// During a rolling restart of a gRPC service, each call that a client sends to the service's
// elected replica succeeds exactly once.
func TestRollingRestartLosesNoCall(t *testing.T) {
	cell := chubbytest.NewCell(t, 3)
	cell.Leader()
	next := &resource{made: make(map[string]int)}
	replicas := make(map[string]*replica)
	for i := range 3 {
		r := start(t, cell, i, next, 0)
		replicas[r.addr] = r
	}
	observer := cell.Dial()
	conn, err := grpc.NewClient("chubby-leader://"+orders, append(chubbygrpc.ToLeader(observer), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	ctx, stop := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	sent := make([]int, 8)
	for c := range sent {
		callers.Go(func() {
			for ; ctx.Err() == nil; sent[c]++ {
				if _, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{Service: fmt.Sprint(c, ".", sent[c])}); err != nil {
					t.Errorf("a call failed: %v", err)
				}
			}
		})
	}
	restarted := make(map[int]bool)
	// This can take more than three restarts: if a replica campaigns late, another may lead twice.
	for len(restarted) < 3 {
		for leader, err := range observer.ObserveLeader(t.Context(), orders) {
			if err != nil {
				t.Fatal(err)
			}
			r := replicas[string(leader.Value)]
			if r == nil {
				continue // there is no leader, or the leader shown has already stopped
			}
			r.resign()
			r.server.GracefulStop()
			delete(replicas, r.addr)
			cell.Stop(r.node)
			cell.Restart(r.node)
			restarted[r.node] = true
			r = start(t, cell, r.node, next, 0)
			replicas[r.addr] = r
			break
		}
	}
	stop()
	callers.Wait()
	for _, r := range replicas {
		r.resign()
	}
	// Close the sessions while the cell still has a quorum to commit that.
	for _, n := range cell.Nodes() {
		s, err := n.Session(t.Context())
		if err == nil {
			err = s.Close(t.Context())
		}
		if err != nil {
			t.Error(err)
		}
	}
	all := 0
	for c, n := range sent {
		all += n
		for i := range n {
			if order := fmt.Sprint(c, ".", i); next.made[order] != 1 {
				t.Errorf("order %s was made %d times", order, next.made[order])
			}
		}
	}
	if len(next.made) != all {
		t.Errorf("%d orders were made, %d were sent", len(next.made), all)
	}
}

// A gRPC service that should run only on the application leader refuses calls once its replica is
// known to have lost the leadership.
func TestNonLeaderRefusesCalls(t *testing.T) {
	// The server finds out either by resigning, or from a caller that already knows of a newer
	// leader.
	cell := chubbytest.NewCell(t, 1)
	next := &resource{made: make(map[string]int)}
	r := start(t, cell, 0, next, 10*time.Millisecond)
	direct, err := grpc.NewClient(r.addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer direct.Close()
	toLeader, err := grpc.NewClient("chubby-leader://"+orders, append(chubbygrpc.ToLeader(cell.Node(0).Client), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	defer toLeader.Close()
	ask := func(ctx context.Context, conn *grpc.ClientConn) codes.Code {
		_, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{Service: "x"})
		return status.Code(err)
	}
	if code := ask(t.Context(), toLeader); code != codes.OK {
		t.Errorf("the leader answers %v", code)
	}
	if code := ask(metadata.AppendToOutgoingContext(t.Context(), "chubby-leader", "99999999"), direct); code != codes.Unavailable {
		t.Errorf("a leader answers %v to a client that knows its successor", code)
	}
	stream, err := healthpb.NewHealthClient(direct).Watch(t.Context(), &healthpb.HealthCheckRequest{})
	if err == nil {
		_, err = stream.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
	r.resign()
	if _, err := stream.Recv(); status.Code(err) != codes.Aborted {
		t.Errorf("a stream ended with %v", err)
	}
	if code := ask(t.Context(), direct); code != codes.Unavailable {
		t.Errorf("a former leader answers %v", code)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if code := ask(ctx, toLeader); code != codes.DeadlineExceeded {
		t.Errorf("while nobody leads a call ends with %v", code)
	}
	if next.made["x"] != 1 {
		t.Errorf("%d calls were executed, want that of the leader", next.made["x"])
	}
}
