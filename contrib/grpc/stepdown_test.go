package chubbygrpc_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/chubbygo/chubby"
	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/test/stepdowns"
)

// A handler that steps down keeps its own status, and the client's retry runs under a new token.
func TestRetryAfterStepDownHasNewToken(t *testing.T) {
	for _, servers := range []int{1, 2} {
		inShop(t, func(t *testing.T, s *shop) {
			tokens := make(chan chubby.Sequencer, 2)
			s.order = func(ctx context.Context, _ int) error {
				l := chubbygrpc.Leadership(ctx)
				if tokens <- l.Sequencer(); len(tokens) > 1 {
					return nil
				}
				l.StepDown(errors.New("timeout"))
				return status.Error(codes.Aborted, "the write may still arrive")
			}
			for i := range servers {
				s.start(i)
			}
			conn := s.dialLeader()
			first, retry := s.call(conn, "Order"), s.call(conn, "Order")
			if first.Code() != codes.Aborted || retry.Code() != codes.OK {
				t.Fatalf("the call ended with %v, and its retry with %v", first, retry)
			}
			if old, next := <-tokens, <-tokens; next.Compare(old) <= 0 {
				t.Errorf("the retry ran under %v, after %v", next, old)
			}
		})
	}
}

// The cause of a step-down can contain a password, so the calls that it cuts off must not report it.
func TestStepDownKeepsCauseFromClients(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = func(stream grpc.ServerStream) error {
			go chubbygrpc.Leadership(stream.Context()).StepDown(errors.New("password"))
			<-stream.Context().Done()
			return nil
		}
		s.start(0)
		if got := s.read(s.dialLeader(), "Feed"); got.Code() != codes.Unavailable || strings.Contains(got.Message(), "password") {
			t.Errorf("the stream ended with %v", got)
		}
	})
}

// Whenever StepDown is called, no call begins under its token afterwards, and no row is written twice.
func TestStepDownAtEveryMoment(t *testing.T) {
	stepdowns.Play(t, stepdowns.Style{Run: func(ctx context.Context, r *stepdowns.Replica) {
		s := &shop{t: r.T(), cell: r.Cell, credentials: insecure.NewCredentials(), order: func(ctx context.Context, _ int) error {
			r.Serve(ctx, chubbygrpc.Leadership(ctx))
			return context.Cause(ctx)
		}}
		server := s.listen(r.Host)
		conn := s.dial("chubby-leader://"+stepdowns.Path, chubbygrpc.ToLeader(r.Cell.Node(2).Client)...)
		var caller sync.WaitGroup
		defer caller.Wait()
		caller.Go(func() {
			for life.Sleep(ctx, 100*time.Millisecond) {
				call, cancel := context.WithTimeout(ctx, 5*time.Second)
				r.CheckError(conn.Invoke(call, "/shop/Order", new(message), new(message)))
				cancel()
			}
		})
		r.RunLeader(ctx, server.addr, server.leader.Lead)
	}}, 0, stepdowns.DefaultSeeds())
}
