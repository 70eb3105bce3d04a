package chubbygrpc_test

import (
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
)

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
