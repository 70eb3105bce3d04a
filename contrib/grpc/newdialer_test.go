package chubbygrpc_test

import (
	"context"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"

	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
)

// A connection that has replaced another with the same options probes a frozen leader with its own dialer.
func TestProbeUsesDialerOfNewestConnection(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order = func(ctx context.Context, _ int) error {
			if s.orders.Load() == 3 { // The first two calls only open the connections.
				s.cell.Stall(0)
				<-ctx.Done()
			}
			return nil
		}
		s.start(0)
		s.start(1)
		options := append(chubbygrpc.ToLeader(s.cell.Node(2).Client), grpc.WithTransportCredentials(insecure.NewCredentials()))
		tunnel, closeTunnel := context.WithCancel(t.Context())
		defer closeTunnel()
		throughTunnel := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			if tunnel.Err() != nil {
				return nil, net.ErrClosed
			}
			return s.cell.Transport(2).DialContext(ctx, "tcp", addr)
		})
		first, err := grpc.NewClient("chubby-leader://"+orders, append(options, throughTunnel)...)
		if err != nil {
			t.Fatal(err)
		}
		defer first.Close()
		second := s.dial("chubby-leader://"+orders, options...)
		for _, conn := range []*grpc.ClientConn{first, second} {
			if got := s.call(conn, "Order"); got.Code() != codes.OK {
				t.Fatal(got)
			}
		}
		first.Close()
		closeTunnel()

		defer s.cell.Resume(0)
		began := time.Now()
		if got := s.call(second, "Order"); got.Code() != codes.Unavailable {
			t.Errorf("the call ends after %v with %v, want Unavailable", time.Since(began), got)
		}
	})
}
