package chubbygrpc_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// chat is three streaming gRPC servers in virtual time. Server i listens at r<i>:80 and uses node
// i.
type chat struct {
	t       *testing.T
	cell    *chubbytest.Cell
	net     *memnet.Net
	leaders [3]chubbygrpc.Leader
	took    [3]atomic.Int32 // number of messages that each server has received
}

type message = healthpb.HealthCheckRequest

func inChat(t *testing.T, f func(t *testing.T, c *chat)) {
	synctest.Test(t, func(t *testing.T) {
		c := &chat{t: t, cell: chubbytest.NewCell(t, 3), net: memnet.New()}
		c.cell.Leader()
		for i := range c.leaders {
			server := grpc.NewServer(
				grpc.ChainStreamInterceptor(recoverPanic, c.leaders[i].Stream),
				grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error { return c.talk(i, s) }),
			)
			l, err := c.net.Host(fmt.Sprint("r", i)).Listen(t.Context(), c.addr(i))
			if err != nil {
				t.Fatal(err)
			}
			go server.Serve(l)
			t.Cleanup(server.Stop)
		}
		f(t, c)
	})
}

func recoverPanic(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = status.Error(codes.Internal, fmt.Sprint(p))
		}
	}()
	return handler(srv, s)
}

// talk is a typical stream handler: it echoes messages and never checks its context.
func (c *chat) talk(i int, s grpc.ServerStream) error {
	for {
		m := new(message)
		if err := s.RecvMsg(m); err != nil {
			return err
		}
		c.took[i].Add(1)
		if m.Service == "panic" {
			panic("a bug")
		}
		for m.Service == "flood" {
			if err := s.SendMsg(&message{Service: strings.Repeat("x", 32<<10)}); err != nil {
				return err
			}
		}
		if err := s.SendMsg(m); err != nil {
			return err
		}
	}
}

func (c *chat) addr(i int) string { return fmt.Sprintf("r%d:80", i) }

// elect makes server i the leader at path, and returns a function that resigns.
func (c *chat) elect(i int, path string) (resign func()) {
	ctx, stop := context.WithCancel(c.t.Context())
	leads, ended := make(chan struct{}, 1), make(chan struct{})
	go func() {
		defer close(ended)
		_ = c.cell.Node(i).RunLeader(ctx, path, []byte(c.addr(i)), func(ctx context.Context, l *chubby.Leadership) error {
			leads <- struct{}{}
			return c.leaders[i].Lead(ctx, l)
		})
	}()
	<-leads
	time.Sleep(100 * time.Millisecond) // let Lead start and all nodes learn of the new leader
	resign = func() {
		stop()
		<-ended
	}
	c.t.Cleanup(resign)
	return resign
}

// dial connects to a gRPC target, and uses node 2 to look up the leader.
func (c *chat) dial(target string) *grpc.ClientConn {
	options := append(chubbygrpc.ToLeader(c.cell.Node(2).Client),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return c.net.Host("client").Dial(ctx, addr)
		}))
	conn, err := grpc.NewClient(target, options...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

func (c *chat) open(conn *grpc.ClientConn) grpc.ClientStream {
	s, err := conn.NewStream(c.t.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/chat.Chat/Talk")
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

func say(s grpc.ClientStream, text string) error {
	_ = s.SendMsg(&message{Service: text}) // RecvMsg reports any error
	return s.RecvMsg(new(message))
}

// The application leader can hand over to another replica within seconds, even while clients keep
// gRPC streams open.
func TestOpenStreamsDoNotBlockLeaderChange(t *testing.T) {
	inChat(t, func(t *testing.T, c *chat) {
		resign := c.elect(0, orders)
		conn := c.dial("chubby-leader://" + orders)
		for round := 1; round <= 3; round++ {
			// One stream stays idle, and the client stops reading the other.
			idle, paused := c.open(conn), c.open(conn)
			if err := say(idle, "hello"); err != nil {
				t.Fatal(err)
			}
			if err := say(paused, "flood"); err != nil {
				t.Fatal(err)
			}
			began := time.Now()
			go resign()
			resign = c.elect(round%3, orders)
			if err := say(c.open(conn), "hello"); err != nil || time.Since(began) > 6*time.Second {
				t.Errorf("after %v the next leader says %v", time.Since(began), err)
			}
			former := &c.took[round-1]
			before := former.Load()
			if err := say(idle, "hello"); status.Code(err) != codes.Unavailable || former.Load() != before {
				t.Errorf("the stream to the former leader says %v", err)
			}
		}
	})
}

// A client's gRPC stream to the application leader fails when a network partition causes another
// replica to take over as leader.
func TestStreamEndsWithItsLeader(t *testing.T) {
	for silent, target := range map[bool]string{false: "passthrough:///r0:80", true: "chubby-leader://" + orders} {
		inChat(t, func(t *testing.T, c *chat) {
			c.elect(0, orders)
			s := c.open(c.dial(target))
			if err := say(s, "hello"); err != nil {
				t.Fatal(err)
			}
			// The stream must fail whether or not the client can still reach the old leader.
			if silent {
				c.net.Partition([]string{"client", "r1", "r2"}, []string{"r0"})
			}
			c.cell.Partition([]int{0}, []int{1, 2})
			c.elect(1, orders)
			began := time.Now()
			err := say(s, "hello")
			if status.Code(err) != codes.Unavailable || c.took[0].Load() != 1 || time.Since(began) > time.Second {
				t.Errorf("silent: %v: %v after %v and %d messages", silent, err, time.Since(began), c.took[0].Load())
			}
			c.net.Heal()
			c.cell.Heal()
		})
	}
}

// If a gRPC stream handler panics, chubby's interceptor passes the panic on, so that the
// application's own recovery interceptor can turn it into an error.
func TestPanicReachesEarlierInterceptors(t *testing.T) {
	inChat(t, func(t *testing.T, c *chat) {
		c.elect(0, orders)
		err := say(c.open(c.dial("chubby-leader:///ls/local"+orders+"/")), "panic")
		if s := status.Convert(err); s.Code() != codes.Internal || s.Message() != "a bug" {
			t.Error(err)
		}
	})
}

// A gRPC call meant for one application's leader is refused if a different application now listens
// at that leader's address.
func TestLeaderOfOtherElectionRefusesCall(t *testing.T) {
	// The other application has won an election of its own.
	inChat(t, func(t *testing.T, c *chat) {
		if _, err := c.cell.Node(1).Campaign(t.Context(), orders, []byte(c.addr(0))); err != nil {
			t.Fatal(err)
		}
		c.elect(0, "/billing/leader")
		conn := c.dial("chubby-leader://" + orders)
		for range 2 { // before and after the client has resolved the leader
			if err := say(c.open(conn), "hello"); status.Code(err) != codes.Unavailable || c.took[0].Load() != 0 {
				t.Error(err)
			}
		}
	})
}

// If an application leader that is not a cell member publishes the unusable address [::]:80, gRPC
// calls to that leader fail with advice on fixing the address.
func TestWildcardAddressErrorNamesTheFix(t *testing.T) {
	// The leader is a remote client. For a member, chubby would substitute the member's host.
	inChat(t, func(t *testing.T, c *chat) {
		if _, err := c.cell.Dial().Campaign(t.Context(), orders, []byte("[::]:80")); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := healthpb.NewHealthClient(c.dial("chubby-leader://"+orders)).Check(ctx, new(message))
		if status.Code(err) != codes.DeadlineExceeded || !strings.Contains(err.Error(), "publish the address of its machine") {
			t.Error(err)
		}
	})
}
