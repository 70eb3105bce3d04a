package discovery

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// host is the number of a machine. Remote clients run on host 0.
type host int

// firstIPv6 is the first host with an IPv6 address.
const firstIPv6 host = 11

func (h host) ip() string {
	if h >= firstIPv6 {
		return fmt.Sprint("fd00::", h)
	}
	return fmt.Sprint("10.0.0.", h)
}

// addr gives each host its own port, as a scheduler does.
func (h host) addr() string { return net.JoinHostPort(h.ip(), fmt.Sprint(24000+h)) }

func ipsOf(hosts ...host) (ips []string) {
	for _, h := range hosts {
		ips = append(ips, h.ip())
	}
	return ips
}

// fleet runs replicas. By default they have no disks, and each has an address file in its own directory.
type fleet struct {
	*testing.T
	dir    string
	net    *memnet.Net
	nodes  map[host]*chubby.Node
	adjust func(host, *chubby.Options) // changes the default options, if not nil
	log    strings.Builder             // read it only after closeAll
	logger *slog.Logger
}

func withFleet(t *testing.T, run func(*fleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{T: t, dir: t.TempDir(), net: memnet.New(), nodes: make(map[host]*chubby.Node)}
		f.logger = slog.New(slog.NewTextHandler(&f.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		defer f.closeAll()
		run(f)
	})
}

func (f *fleet) closeAll() {
	var wg sync.WaitGroup
	for _, n := range f.nodes {
		wg.Go(func() { n.Close() })
	}
	wg.Wait()
}

func (f *fleet) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fleet) soon() context.Context {
	ctx, cancel := context.WithTimeout(f.Context(), 2*time.Minute)
	f.Cleanup(cancel)
	return ctx
}

func (f *fleet) path(h host) string { return filepath.Join(f.dir, fmt.Sprint(h), "orders.peers") }

func linesOf(hosts ...host) (text string) {
	for _, h := range hosts {
		text += h.addr() + "\n"
	}
	return text
}

// write replaces the address files of the hosts, at a moment when no node reads them.
func (f *fleet) write(text string, hosts ...host) {
	synctest.Wait()
	for _, h := range hosts {
		f.must(os.MkdirAll(filepath.Dir(f.path(h)), 0o700))
		f.must(os.WriteFile(f.path(h), []byte(text), 0o600))
	}
}

// list gives the hosts and the remote clients a complete file that lists these hosts.
func (f *fleet) list(hosts ...host) { f.write(linesOf(hosts...)+"# EOF\n", append(hosts, 0)...) }

func (f *fleet) options(h host) chubby.Options {
	o := chubby.Options{
		ID: fmt.Sprint("n", h), Listen: h.addr(), Join: []string{"file:" + f.path(h)}, Expect: 3,
		HeartbeatTimeout: time.Second, Network: memnet.Named{Host: f.net.Host(h.ip())}, Logger: f.logger,
	}
	if f.adjust != nil {
		f.adjust(h, &o)
	}
	return o
}

func (f *fleet) start(hosts ...host) {
	f.Helper()
	for _, h := range hosts {
		n, err := chubby.Open(f.options(h))
		f.must(err)
		f.nodes[h] = n
	}
}

// crash stops the hosts' nodes while they are cut off, so that they cannot leave their cell.
func (f *fleet) crash(hosts ...host) {
	var groups [][]string
	for _, h := range hosts {
		groups = append(groups, ipsOf(h))
	}
	f.net.Partition(groups...)
	var wg sync.WaitGroup
	for _, h := range hosts {
		wg.Go(func() { f.nodes[h].Close() })
	}
	wg.Wait()
	f.net.Heal()
}

// bootstrap starts the first hosts, and writes the key by which wantJoined knows their cell.
func (f *fleet) bootstrap(hosts ...host) {
	f.Helper()
	f.start(hosts...)
	f.must(f.nodes[hosts[0]].WaitReady(f.soon()))
	_, err := f.nodes[hosts[0]].Set(f.soon(), "/first", nil)
	f.must(err)
	f.wantJoined(hosts...)
}

// wantJoined waits for the hosts, and fails unless they are in the first cell.
func (f *fleet) wantJoined(hosts ...host) {
	f.Helper()
	for _, h := range hosts {
		f.must(f.nodes[h].WaitReady(f.soon()))
		if _, err := f.nodes[h].Get(f.soon(), "/first"); err != nil {
			f.Fatalf("host %d is not in the first cell: %v", h, err)
		}
	}
}
