package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// testOwner is an Owner that is closed when the test is over.
type testOwner struct {
	ctx context.Context
	wg  sync.WaitGroup
}

func (o *testOwner) Life() context.Context { return o.ctx }
func (o *testOwner) TryGo(f func()) bool   { o.wg.Go(f); return true }

// testNames returns a Resolver that looks up DNS names with ask. Its goroutines exit with the test.
func testNames(t *testing.T, ask LookupFunc) *Resolver {
	owner := &testOwner{ctx: t.Context()}
	t.Cleanup(owner.wg.Wait)
	return NewResolver(owner, ask, net.ErrClosed)
}

// A DNS lookup continues after its caller times out, so a later attempt gets the result without a
// second query.
func TestDNSLookupContinuesAfterCallerTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := 0
		n := testNames(t, func(ctx context.Context, host string) ([]string, error) {
			asked++
			time.Sleep(6 * time.Second)
			return []string{"10.0.0.1"}, ctx.Err()
		})
		began := time.Now()
		for attempt := 1; ; attempt++ {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			ips, err := n.lookupIPs(ctx, "web-0")
			cancel()
			if err == nil {
				if !slices.Equal(ips, []string{"10.0.0.1"}) || asked != 1 || time.Since(began) != 6*time.Second {
					t.Errorf("%v after %v and %d questions", ips, time.Since(began), asked)
				}
				break
			}
			if !errors.Is(err, context.DeadlineExceeded) || attempt == 4 {
				t.Fatal(err)
			}
		}
		time.Sleep(lookupTTL)
		if _, err := n.lookupIPs(t.Context(), "web-0"); err != nil || asked != 1 {
			t.Errorf("soon afterwards: %d questions, %v", asked, err)
		}
		time.Sleep(time.Second)
		if _, err := n.lookupIPs(t.Context(), "web-0"); err != nil || asked != 2 {
			t.Errorf("an old answer was used: %d questions, %v", asked, err)
		}
		n.forget("web-0")
		if _, err := n.lookupIPs(t.Context(), "web-0"); err != nil || asked != 3 {
			t.Errorf("an answer that led nowhere was used: %d questions, %v", asked, err)
		}
	})
}

// closed is a connection whose Close sends its address to the channel ended.
type closed struct {
	net.Conn
	ended chan string
	addr  string
}

func (c closed) Close() error { c.ended <- c.addr; return nil }

// A dial to several addresses returns the first connection that succeeds, and closes connections
// that succeed later.
func TestDialUsesFirstAddressThatConnects(t *testing.T) {
	refused := errors.New("refused")
	for _, test := range []struct {
		name  string
		addrs []string // each address is named after how it responds to a dial
		want  string
		after time.Duration
	}{
		{"the first answers", []string{"at once", "slow"}, "at once", 0},
		{"the first is silent", []string{"silent", "at once"}, "at once", dialStagger},
		{"two are refused", []string{"refused", "refused", "at once"}, "at once", 0},
		{"the last is silent", []string{"slow", "silent", "silent"}, "slow", time.Second},
		{"nobody answers", []string{"silent", "refused"}, "", 3 * time.Second},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ended := make(chan string, len(test.addrs))
				began := time.Now()
				conn, err := DialStaggered(t.Context(), test.addrs, func(ctx context.Context, addr string) (net.Conn, error) {
					ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
					defer cancel()
					switch addr {
					case "refused":
						return nil, refused
					case "silent":
						<-ctx.Done()
						return nil, ctx.Err()
					case "slow":
						time.Sleep(time.Second)
					}
					return closed{ended: ended, addr: addr}, nil
				})
				if took := time.Since(began); took != test.after {
					t.Errorf("took %v, want %v", took, test.after)
				}
				switch {
				case test.want == "" && (!errors.Is(err, refused) || !errors.Is(err, context.DeadlineExceeded)):
					t.Errorf("%v, want what each address said", err)
				case test.want != "" && (err != nil || conn.(closed).addr != test.want):
					t.Errorf("%v, %v, want %q", conn, err, test.want)
				}
				if len(ended) > 0 {
					t.Errorf("%s was closed", <-ended)
				}
			})
		})
	}
	// Both addresses connect, but the first connects too late, so its connection must be closed.
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan string, 2)
		conn, err := DialStaggered(t.Context(), []string{"a", "b"}, func(_ context.Context, addr string) (net.Conn, error) {
			time.Sleep(map[string]time.Duration{"a": time.Second, "b": 100 * time.Millisecond}[addr])
			return closed{ended: ended, addr: addr}, nil
		})
		if err != nil || conn.(closed).addr != "b" || len(ended) != 1 || <-ended != "a" {
			t.Errorf("%v, %v", conn, err)
		}
	})
}

// If a DNS name has equally many IPv4 and IPv6 addresses, a node uses only one kind, so that it
// does not count each machine twice.
func TestResolveReturnsOneAddressPerMachine(t *testing.T) {
	// Bootstrap must contact every machine exactly once.
	many := make([]string, maxResolvedAddrs+1)
	for i := range many {
		many[i] = fmt.Sprint("10.0.0.", i)
	}
	broken := errors.New("server misbehaving")
	for _, c := range []struct {
		name, addr, listen string
		ips                []string
		err                error
		want, fails        string
	}{
		{"three machines", "orders:1", "[::]:1", []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}, nil, "10.0.0.1:1 10.0.0.2:1 10.0.0.3:1", ""},
		{"with two addresses each", "orders:1", "[::]:1", []string{"10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"}, nil, "10.0.0.1:1 10.0.0.2:1", ""},
		{"the resolver prefers IPv6", "orders:1", "0.0.0.0:1", []string{"fd00::1", "10.0.0.1"}, nil, "[fd00::1]:1", ""},
		{"the node listens at IPv4", "localhost:1", "127.0.0.1:1", []string{"::1", "127.0.0.1"}, nil, "127.0.0.1:1", ""},
		{"the node listens at IPv6", "localhost:1", "[::1]:1", []string{"127.0.0.1", "::1"}, nil, "[::1]:1", ""},
		{"a machine has IPv4 alone", "orders:1", "[::]:1", []string{"10.0.0.1", "10.0.0.2", "fd00::2"}, nil, "10.0.0.1:1 10.0.0.2:1 [fd00::2]:1", ""},
		{"no name", "10.0.0.1:1", "[::]:1", nil, broken, "10.0.0.1:1", ""},
		{"a zone", "[fe80::1%eth0]:1", "[::]:1", nil, broken, "[fe80::1%eth0]:1", ""},
		{"nobody is there", "orders:1", "[::]:1", nil, nil, "", "no address"},
		{"the name service fails", "orders:1", "[::]:1", nil, broken, "", "server misbehaving"},
		{"too many for a cell", "orders:1", "[::]:1", many, nil, "", "resolves to 129 addresses, but at most 128"},
	} {
		n := testNames(t, func(context.Context, string) ([]string, error) { return c.ips, c.err })
		got, err := n.Resolve(t.Context(), c.addr, net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.listen)))
		if strings.Join(got, " ") != c.want || (err != nil) != (c.fails != "") || err != nil && !strings.Contains(err.Error(), c.fails) {
			t.Errorf("%s: %v, %v, want %s%s", c.name, got, err, c.want, c.fails)
		}
	}
}

// A slow DNS server does not keep a caller that looks up other nodes' addresses waiting past its
// deadline.
func TestSlowDNSDoesNotBlockResolve(t *testing.T) {
	// All calls share one pending DNS query. The first five time out, and the sixth gets the
	// response.
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		n := testNames(t, func(ctx context.Context, _ string) ([]string, error) {
			asked.Add(1)
			time.Sleep(5 * time.Second)
			return []string{"10.0.0.1"}, ctx.Err()
		})
		for round := range 6 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second-time.Millisecond)
			began := time.Now()
			list, err := n.Resolve(ctx, "orders:1", nil)
			cancel()
			if took := time.Since(began); took >= time.Second || (round < 5) != errors.Is(err, context.DeadlineExceeded) || asked.Load() != 1 {
				t.Errorf("round %d: %v, %v after %v and %d questions", round, list, err, took, asked.Load())
			}
		}
	})
}
