package chubbygrpc_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
)

// Unary calls to a frozen leader end with Unavailable soon after the failover, share one probe, and
// are not repeated.
func TestCallsToFrozenLeaderEnd(t *testing.T) {
	for name, c := range map[string]struct {
		freeze func(*shop)
		within time.Duration // after the leadership has ended
	}{
		"process hangs":      {func(s *shop) { s.cell.Stall(0) }, 17 * time.Second},
		"clock stands still": {func(s *shop) { s.cell.Pause(0) }, 17 * time.Second},
		"machine is cut off": {func(s *shop) {
			// The cut comes late, because the test's network breaks a connection 10 s after it.
			s.endLeaderSession()
			time.Sleep(3 * time.Second)
			s.cell.Partition([]int{0})
		}, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				thaw := make(chan struct{})
				defer close(thaw)
				defer s.cell.Resume(0)
				s.order = func(_ context.Context, server int) error {
					if server == 0 {
						<-thaw
					}
					return nil
				}
				s.start(0)
				s.start(1)
				s.after(time.Second, func() { c.freeze(s) })
				const calls = 50
				conn := s.dialLeader(retryUnavailable)
				var callers sync.WaitGroup
				for range calls {
					callers.Go(func() {
						if got := s.call(conn, "Order"); got.Code() != codes.Unavailable || !strings.Contains(got.Message(), "was replaced") {
							t.Errorf("a call ends with %v, want Unavailable", got)
						}
					})
				}
				for leader, err := range s.cell.Node(2).ObserveLeader(t.Context(), orders) {
					if err != nil || string(leader.Value) != "n0:7000" {
						break
					}
				}
				replaced := time.Now()
				callers.Wait()
				if took := time.Since(replaced); took > c.within {
					t.Errorf("the calls end %v after the failover, want at most %v", took, c.within)
				}
				if s.orders.Load() != calls || s.dials.Load() > calls/2 {
					t.Errorf("%d calls took %d executions and %d connections", calls, s.orders.Load(), s.dials.Load())
				}
				if got := s.call(conn, "Order"); got.Code() != codes.OK {
					t.Errorf("the next leader responds with %v", got)
				}
			})
		})
	}
}

// A call that could not be sent to a frozen leader goes to the next leader, and may be slow there.
func TestUnsentCallOutlastsFrozenLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.linger = 20 * time.Second
		s.start(0)
		s.start(1)
		s.cell.Partition([]int{0})
		if got := s.call(s.dialLeader(), "Order"); got.Code() != codes.OK || s.orders.Load() != 1 {
			t.Errorf("the call ends with %v after %d executions", got, s.orders.Load())
		}
	})
}

// A former leader that lives can take long to respond, and its call is neither lost nor repeated.
func TestSlowFormerLeaderLosesNoCall(t *testing.T) {
	const slow = 40 * time.Second
	restart := func(s *shop, server *shopServer) {
		server.resign()
		server.GracefulStop()
		s.cell.Stop(0)
	}
	for name, c := range map[string]struct {
		method         string
		handle, linger time.Duration
		replace        func(*shop, *shopServer)
	}{
		"slow handler":      {method: "Order", handle: slow, replace: restart},
		"slow interceptor":  {method: "Order", linger: slow, replace: restart},
		"needs no leader":   {method: "Anywhere", handle: slow, replace: restart},
		"keeps listening":   {method: "Order", linger: 15 * time.Second, replace: func(_ *shop, server *shopServer) { server.resign() }},
		"loses its session": {method: "Order", handle: 15 * time.Second, replace: func(s *shop, _ *shopServer) { s.endLeaderSession() }},
		"address is reused": {method: "Order", linger: slow, replace: func(s *shop, server *shopServer) {
			server.resign()
			go server.GracefulStop()
			time.Sleep(5 * time.Second)
			s.listen(0)
		}},
		"closes its node first": {method: "Order", linger: slow, replace: func(s *shop, server *shopServer) {
			server.resign()
			s.cell.Stop(0)
			server.GracefulStop()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.linger = c.linger
				s.order = func(context.Context, int) error {
					time.Sleep(c.handle)
					return nil
				}
				former := s.start(0)
				s.start(1)
				s.after(time.Second, func() { c.replace(s, former) })
				if got := s.call(s.dialLeader(retryUnavailable), c.method); got.Code() != codes.OK || s.orders.Load() != 1 {
					t.Errorf("the call ends with %v after %d executions", got, s.orders.Load())
				}
			})
		})
	}
}

// A call to a leader that has resigned and still listens lasts as long as that process keeps its
// session, both for a member and for a remote client.
func TestCallToResignedLeaderLastsWithItsSession(t *testing.T) {
	for _, remote := range []bool{false, true} {
		for freezes, want := range map[bool]codes.Code{false: codes.OK, true: codes.Unavailable} {
			t.Run(fmt.Sprintf("remote=%v/freezes=%v", remote, freezes), func(t *testing.T) {
				inShop(t, func(t *testing.T, s *shop) {
					s.linger = 70 * time.Second
					former := s.start(0)
					s.start(1)
					s.after(time.Second, former.resign)
					if freezes {
						s.after(10*time.Second, func() { s.cell.Stall(0) })
						defer s.cell.Resume(0)
					}
					client := s.cell.Node(2).Client
					if remote {
						client = s.cell.Dial()
					}
					conn := s.dial("chubby-leader://"+orders, append(chubbygrpc.ToLeader(client), retryUnavailable)...)
					if got := s.call(conn, "Anywhere"); got.Code() != want || s.orders.Load() != 1 {
						t.Errorf("the call ends with %v after %d executions, want %v", got, s.orders.Load(), want)
					}
				})
			})
		}
	}
}
