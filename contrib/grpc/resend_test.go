package chubbygrpc_test

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/chubbygo/chubby"
)

// A call is executed once, even if its handler passes on the trailer of another server's refusal.
func TestCopiedRefusalDoesNotRepeatCall(t *testing.T) {
	for _, ending := range []string{"error", "panic"} {
		t.Run(ending, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				standby := s.dial("passthrough:///" + s.listen(1).addr)
				s.order = func(ctx context.Context, _ int) error {
					var trailer metadata.MD
					err := standby.Invoke(ctx, "/shop/Order", new(message), new(message), grpc.Trailer(&trailer))
					_ = grpc.SetTrailer(ctx, trailer)
					if ending == "panic" {
						panic(recoverable{err})
					}
					return err
				}
				s.start(0)
				if got := s.call(s.dialLeader(), "Order"); got.Code() != codes.Unavailable || s.orders.Load() != 1 {
					t.Errorf("the call ends with %v after %d executions, want Unavailable after 1", got, s.orders.Load())
				}
			})
		})
	}
}

// The timeout of a service config covers all attempts that a leader refuses during its warm-up.
func TestServiceConfigTimeoutCoversRefusedAttempts(t *testing.T) {
	const timeout = 4 * time.Second
	config := grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "timeout": "4s"}]}`)
	for name, c := range map[string]struct {
		warmUp       time.Duration
		waitForReady bool
		executions   int32
		outage       time.Duration // of the client's cell, from the start of the call
	}{
		"long warm-up":               {time.Minute, true, 0, 0},
		"short warm-up":              {timeout / 2, true, 1, 0},
		"short warm-up after outage": {7 * time.Second, true, 1, 5 * time.Second},
		// This call would fail if the resolver began with an empty state, to have gRPC apply the config.
		"first call fails fast": {0, false, 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.cell.Delay(time.Millisecond, 2*time.Millisecond)
				server, elected := s.listen(0), make(chan struct{})
				s.after(0, func() {
					_ = s.cell.Node(0).RunLeader(t.Context(), orders, []byte(server.addr), func(ctx context.Context, l *chubby.Leadership) error {
						close(elected)
						select {
						case <-time.After(c.warmUp):
						case <-ctx.Done():
						}
						return server.leader.Lead(ctx, l)
					})
				})
				<-elected
				limit := timeout + 500*time.Millisecond // the cell's first response takes a few round trips
				if c.outage > 0 {
					s.cell.Partition([]int{2})
					s.after(c.outage, s.cell.Heal)
					limit += 2 * c.outage
				}
				began := time.Now()
				err := s.dialLeader(config).Invoke(t.Context(), "/shop/Order", new(message), new(message), grpc.WaitForReady(c.waitForReady))
				if took := time.Since(began); took > limit {
					t.Errorf("a call with a timeout of %v took %v", timeout, took)
				}
				if (err == nil) != (c.executions == 1) || s.orders.Load() != c.executions {
					t.Errorf("the call ends with %v after %d executions, want %d", status.Convert(err), s.orders.Load(), c.executions)
				}
			})
		})
	}
}
