package join

import (
	"context"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// machineNetwork is the network of a node that listens on all interfaces of the machine 10.0.0.1.
type machineNetwork struct {
	network
	nodes map[string]string // node IDs by address
}

func (machineNetwork) Addr() string { return "[::]:1" }

func (m machineNetwork) CallAddr(
	ctx context.Context, addr string, k wire.Kind, b []byte,
) (transport.PeerInfo, []byte, error) {
	conn := transport.PeerInfo{Addr: addr, Local: "10.0.0.1:40000"}
	if isLoopback(addr) {
		conn.Local = "127.0.0.1:40000"
		time.Sleep(time.Millisecond) // The last response must not decide.
	}
	_, b, err := m.network.CallAddr(ctx, m.nodes[addr]+":1", k, b)
	return conn, b, err
}

// A node whose own name resolves to loopback advertises its real address, and bootstraps with that
// address, if another node is on another machine.
func TestLoopbackIsAdvertisedOnlyWithinOneMachine(t *testing.T) {
	const own = "127.0.1.1:1"
	for _, test := range []struct{ name, b, c, want string }{
		{"three machines", "10.0.0.2:1", "10.0.0.3:1", "10.0.0.1:1"},
		{"two machines", "127.0.1.1:2", "10.0.0.3:1", "10.0.0.1:1"},
		{"one machine", "127.0.1.1:2", "127.0.0.3:1", own},
		{"one machine with mixed addresses", "127.0.1.1:2", "10.0.0.1:3", own},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, settings := new(testNetwork), leadership.Settings{Expect: 3}
				a := w.open(t, Config{ID: "a", Join: []string{own, test.b, test.c}, Settings: settings})
				a.net = machineNetwork{a, map[string]string{own: "a", test.b: "b", test.c: "c"}}
				if err := a.Enter(); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second) // At first, a finds only itself.
				w.open(t, Config{ID: "b", Settings: settings})
				w.open(t, Config{ID: "c", Settings: settings})
				time.Sleep(2 * IntervalMax)
				if list, _ := a.SavedList(); len(list.Servers) != 3 || string(list.Servers[0].Address) != test.want {
					t.Errorf("got the initial members %v, want a at %s", list.Servers, test.want)
				}
				w.leave("b:1")
				w.leave("c:1")
				time.Sleep(2 * IntervalMax)
				if got := a.advertisedAddr(); got != test.want {
					t.Errorf("a advertises %s, want %s", got, test.want)
				}
			})
		})
	}
}

// A node that listens on loopback warns once if a peer is on another machine.
func TestLoopbackListenerWarnsOfRemotePeers(t *testing.T) {
	interfaces, err := net.InterfaceAddrs()
	if err != nil {
		t.Skip(err)
	}
	here := []string{"127.0.0.2:2"}
	for _, a := range interfaces {
		if subnet, ok := a.(*net.IPNet); ok {
			here = append(here, net.JoinHostPort(subnet.IP.String(), "2"))
		}
	}
	elsewhere := slices.Concat(here, []string{"203.0.113.77:1"})
	for _, test := range []struct {
		name, listen, bound, advertise string
		peers                          []string
		want                           int32
	}{
		{"host name", "web-1:1", "127.0.1.1:1", "", elsewhere, 1},
		{"host name and Advertise", "web-1:1", "127.0.1.1:1", "10.0.0.1:1", elsewhere, 1},
		{"IPv6", "[::1]:1", "[::1]:1", "", elsewhere, 1},
		{"one machine", "web-1:1", "127.0.1.1:1", "", here, 0},
		{"all interfaces", ":1", "[::]:1", "", elsewhere, 0},
		{"behind a proxy", "127.0.0.1:1", "127.0.0.1:1", "10.0.0.1:1", elsewhere, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := new(testNetwork).open(t, Config{ID: "a", Advertise: test.advertise, Join: []string{"all:1"}})
				n.config.Listen, n.boundAddr = test.listen, test.bound
				n.net = withNames{n, map[string][]string{"all:1": test.peers}}
				warnings := n.enterAndCount(t, "listens on loopback")
				time.Sleep(3 * IntervalMax)
				if got := warnings.Load(); got != test.want {
					t.Errorf("got %d warnings, want %d", got, test.want)
				}
			})
		})
	}
}
