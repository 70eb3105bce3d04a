package chubbygrpc_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/chubbygo/chubby"
	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
)

// afterCancel returns a handler that waits for the end of its context, and then calls result.
func afterCancel(result func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		<-ctx.Done()
		return result(ctx)
	}
}

// afterDrain returns a handler that ignores its context, and returns err when Drain has passed.
func afterDrain(err error) func(context.Context) error {
	return func(context.Context) error {
		time.Sleep(8 * time.Second)
		return err
	}
}

// A call that a handover cuts off ends with Unavailable and is not repeated, while a complete call
// and a handler's own status stay as they are.
func TestStatusAfterHandover(t *testing.T) {
	const cut = codes.Unavailable
	for name, c := range map[string]struct {
		handle        func(context.Context) error
		unary, stream codes.Code
	}{
		"nil after the cut":    {afterCancel(func(context.Context) error { return nil }), codes.OK, cut},
		"error of the context": {afterCancel(context.Context.Err), cut, cut},
		"cause of the context": {afterCancel(context.Cause), cut, cut},
		"flattened error":      {afterCancel(func(ctx context.Context) error { return fmt.Errorf("query: %v", ctx.Err()) }), cut, cut},
		"status Canceled":      {afterCancel(func(context.Context) error { return status.Error(codes.Canceled, "") }), cut, cut},
		"own status":           {afterCancel(func(context.Context) error { return status.Error(codes.Aborted, "") }), codes.Aborted, codes.Aborted},
		"own error":            {afterDrain(errors.New("out of stock")), codes.Unknown, codes.Unknown},
		"slow but complete":    {afterDrain(nil), codes.OK, codes.OK},
		"polls its context": {func(ctx context.Context) error {
			for ctx.Err() == nil {
				time.Sleep(time.Second)
			}
			return nil
		}, codes.OK, cut},
		"watches the leadership": {func(ctx context.Context) error {
			select {
			case <-chubbygrpc.Leadership(ctx).Context().Done():
			case <-time.After(8 * time.Second):
			}
			return nil
		}, codes.OK, cut},
		"complete in the drain": {func(ctx context.Context) error {
			select {
			case <-ctx.Done():
			case <-time.After(3 * time.Second):
			}
			return nil
		}, codes.OK, codes.OK},
		"cancelled in the drain": {func(context.Context) error {
			time.Sleep(3 * time.Second)
			return context.Canceled
		}, cut, cut},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order = func(ctx context.Context, _ int) error { return c.handle(ctx) }
				s.feed = func(stream grpc.ServerStream) error { return c.handle(stream.Context()) }
				s.after(3*time.Second, s.start(0).resign)
				s.start(1)
				conn := s.dialLeader(retryUnavailable)
				streamEnd := make(chan *status.Status)
				go func() { streamEnd <- s.read(conn, "Feed") }()
				if got := s.call(conn, "Order"); got.Code() != c.unary || s.orders.Load() != 1 {
					t.Errorf("the call ends with %v after %d executions, want %v after one", got, s.orders.Load(), c.unary)
				}
				if got := <-streamEnd; got.Code() != c.stream {
					t.Errorf("the stream ends with %v, want %v", got, c.stream)
				}
			})
		})
	}
}

// A stream whose handler returns nil after its term ends normally only if it has lost no message.
func TestStreamIsCompleteWithItsMessages(t *testing.T) {
	send := func(stream grpc.ServerStream) { _ = stream.SendMsg(new(message)) }
	wait := func(stream grpc.ServerStream) { <-stream.Context().Done() }
	sleep := func(grpc.ServerStream) { time.Sleep(8 * time.Second) }
	resign := func(stream grpc.ServerStream) {
		_ = chubbygrpc.Leadership(stream.Context()).Resign(context.Background())
	}
	type steps = []func(grpc.ServerStream)
	for name, c := range map[string]struct {
		method string
		steps  steps
		want   codes.Code
	}{
		"subscription":         {"Feed", steps{send, wait}, codes.Unavailable},
		"ignored error":        {"Feed", steps{send, sleep, send}, codes.Unavailable},
		"slow cleanup":         {"Feed", steps{send, sleep}, codes.OK},
		"resigns at the end":   {"Feed", steps{send, resign}, codes.OK},
		"resigns too early":    {"Feed", steps{resign, send}, codes.Unavailable},
		"upload with response": {"Upload", steps{send, wait}, codes.OK},
		"upload without":       {"Upload", steps{wait}, codes.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.feed = func(stream grpc.ServerStream) error {
					for _, step := range c.steps {
						step(stream)
					}
					return nil
				}
				s.after(time.Second, s.start(0).resign)
				if got := s.read(s.dialLeader(), c.method); got.Code() != c.want {
					t.Errorf("the stream ends with %v, want %v", got, c.want)
				}
			})
		})
	}
}

// If Lead runs under a second lock, the loss of that lock ends the calls without a drain.
func TestLossOfSecondLockEndsCalls(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order = func(ctx context.Context, _ int) error { return afterCancel(context.Context.Err)(ctx) }
		server, node := s.listen(0), s.cell.Node(0)
		l, err := node.Campaign(t.Context(), orders, []byte(server.addr))
		if err != nil {
			t.Fatal(err)
		}
		lock, err := node.Lock(t.Context(), "/data", chubby.MaxHold(3*time.Second))
		if err != nil {
			t.Fatal(err)
		}
		s.after(0, func() { _ = server.leader.Lead(lock.Context(), l) })
		began := time.Now()
		if got := s.call(s.dialLeader(), "Order"); got.Code() != codes.Unavailable || time.Since(began) > 4*time.Second {
			t.Errorf("the call ends with %v after %v, want Unavailable when the lock ends after 3s", got, time.Since(began))
		}
	})
}
