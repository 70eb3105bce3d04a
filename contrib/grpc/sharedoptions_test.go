package chubbygrpc_test

import (
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
)

// A stream continues when another connection with the same options closes or goes idle.
func TestStreamOutlivesOtherConnectionWithSameOptions(t *testing.T) {
	for _, end := range []string{"closed", "idle"} {
		t.Run(end, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.feed = func(stream grpc.ServerStream) error {
					select {
					case <-time.After(3 * time.Minute):
					case <-stream.Context().Done():
					}
					return nil
				}
				s.start(0)
				options := append(chubbygrpc.ToLeader(s.cell.Node(2).Client), grpc.WithIdleTimeout(time.Minute))
				first, second := s.dial("chubby-leader://"+orders, options...), s.dial("chubby-leader://"+orders, options...)
				for _, conn := range []*grpc.ClientConn{first, second} {
					if got := s.call(conn, "Order"); got.Code() != codes.OK {
						t.Fatal(got)
					}
				}
				if end == "closed" {
					s.after(time.Second, func() { second.Close() })
				}
				if got := s.read(first, "Feed"); got.Code() != codes.OK {
					t.Errorf("the leader has not changed, but the stream ends with %v", got)
				}
			})
		})
	}
}

// Connections with the same options follow the leader, even if they open, go idle or close as it changes.
func TestPoolWithSameOptionsFollowsLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.start(0)
		s.start(1)
		options := append(chubbygrpc.ToLeader(s.cell.Node(2).Client), grpc.WithIdleTimeout(time.Second))
		for range 6 {
			var pool sync.WaitGroup
			for i := range 8 {
				conn := s.dial("chubby-leader://"+orders, options...)
				pool.Go(func() {
					defer conn.Close()
					for range 2 {
						time.Sleep(time.Duration(i%4) * time.Second)
						got := s.call(conn, "Order")
						if got.Code() == codes.Unavailable { // lost with the leader
							got = s.call(conn, "Order")
						}
						if got.Code() != codes.OK {
							t.Error(got)
						}
					}
				})
			}
			time.Sleep(2 * time.Second)
			s.endLeaderSession()
			pool.Wait()
		}
	})
}
