package celltest

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/internal/transport"
)

// loopback is a TCP network for one node. Its listener is already open, and every DNS name resolves
// to the addresses of all nodes.
type loopback struct {
	transport.TCP
	own net.Listener
	all hook.Hosts
}

func (l loopback) Listen(context.Context, string) (net.Listener, error) { return l.own, nil }

func (l loopback) LookupHost(context.Context, string) (hook.Hosts, error) { return l.all, nil }

// listenAt listens on the same port at each of the given local addresses. The system chooses the
// port.
func listenAt(t *testing.T, hosts ...string) (list []net.Listener) {
	t.Helper()
	for range 10 {
		port := "0"
		for _, host := range hosts {
			l, err := net.Listen("tcp", net.JoinHostPort(host, port))
			if err != nil && port == "0" {
				t.Skip("not every system has these addresses: ", err)
			}
			if err != nil {
				break // the port is taken at this address, so try another port
			}
			list = append(list, l)
			_, port, _ = net.SplitHostPort(l.Addr().String())
		}
		if len(list) == len(hosts) {
			return list
		}
		for _, l := range list {
			l.Close()
		}
		list = nil
	}
	t.Skip("no port is free at all addresses")
	return nil
}

// Three nodes that share one DNS name and a secret bootstrap over real TCP, and elect an
// application leader.
func TestNodesBootstrapByDNSNameOverTCP(t *testing.T) {
	t.Parallel()
	hosts := hook.Hosts{"127.0.0.2", "127.0.0.3", "127.0.0.4"}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	led := make(chan string, len(hosts))
	var wg sync.WaitGroup
	for i, l := range listenAt(t, hosts...) {
		addr := l.Addr().String()
		_, port, _ := net.SplitHostPort(addr)
		hooks := new(hook.Hooks)
		n, err := chubby.Open(chubby.Options{
			ID: fmt.Sprint("p", i), Listen: addr, Join: []string{"orders:" + port}, Expect: len(hosts), Secret: make([]byte, 32),
			Network: loopback{own: l, all: hosts}, Hooks: hooks,
		})
		if err != nil {
			t.Fatal(err)
		}
		// Close the node after all RunLeader calls have returned. Close it abruptly, because a clean
		// Close would wait in vain for a cell whose other nodes are closing too.
		defer func() {
			hooks.Abrupt.Store(true)
			if err := n.Close(); err != nil {
				t.Error(err)
			}
		}()
		wg.Go(func() {
			err := n.RunLeader(ctx, "/orders/leader", nil, func(ctx context.Context, _ *chubby.Leadership) error {
				led <- addr
				<-ctx.Done()
				return nil
			})
			if ctx.Err() == nil {
				t.Errorf("%s: %v", addr, err)
			}
		})
	}
	t.Logf("%s leads", <-led)
	cancel()
	wg.Wait()
}

// wildcard is a listener on one address that claims to listen on all addresses.
type wildcard struct {
	net.Listener
	port string
}

func (w wildcard) Addr() net.Addr { return memnet.Addr("[::]:" + w.port) }

// A node without ID or Advertise takes the host name as its ID, and finds its own address through
// the DNS name in Join.
func TestNodeFindsOwnIDAndAddressOverTCP(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	host, err := os.Hostname()
	if err != nil {
		t.Skip(err)
	}
	l := listenAt(t, "127.0.0.1")[0]
	_, port, _ := net.SplitHostPort(l.Addr().String())
	n, err := chubby.Open(chubby.Options{
		Listen: ":" + port, Join: []string{"orders:" + port}, Expect: 1, Secret: make([]byte, 32),
		Network: loopback{own: wildcard{l, port}, all: hook.Hosts{"127.0.0.1"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if err := n.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	if m := n.Status().Members; len(m) != 1 || m[0].ID != host || m[0].Addr != l.Addr().String() {
		t.Errorf("members %+v, want %s at %v", m, host, l.Addr())
	}
}
