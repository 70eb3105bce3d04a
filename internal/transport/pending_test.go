package transport

import (
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// fakeConn is a connection that notes its end.
type fakeConn struct {
	net.Conn
	from   string
	closed bool
}

func (c *fakeConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.from))
}
func (c *fakeConn) Close() error { c.closed = true; return nil }

func TestPendingMakesRoom(t *testing.T) {
	for name, c := range map[string]struct {
		come string // who comes, one place each; the last finds none
		out  int    // who has to go
	}{
		"the oldest of all":                  {"1.1.1.1:1 2.2.2.2:1 3.3.3.3:1 4.4.4.4:1 5.5.5.5:1", 0},
		"the oldest of the host with most":   {"1.1.1.1:1 2.2.2.2:1 2.2.2.2:2 3.3.3.3:1 4.4.4.4:1", 1},
		"the newcomer counts":                {"1.1.1.1:1 2.2.2.2:1 3.3.3.3:1 4.4.4.4:1 3.3.3.3:2", 2},
		"an IPv6 network is one host":        {"1.1.1.1:1 [2001:db8::1]:1 [2001:db8::2]:1 [2001:db8:0:1::1]:1 4.4.4.4:1", 1},
		"an IPv4 address in IPv6 is no host": {"1.1.1.1:1 [::ffff:2.2.2.2]:1 [::ffff:3.3.3.3]:1 3.3.3.3:1 4.4.4.4:1", 2},
	} {
		t.Run(name, func(t *testing.T) {
			l := newPendingConns(4)
			var conns []*fakeConn
			come := strings.Fields(c.come)
			for _, from := range come[:4] {
				conns = append(conns, &fakeConn{from: from})
				if !l.acquire(conns[len(conns)-1], nil) {
					t.Fatal("no place")
				}
			}
			for i := range l.mu.conns {
				l.mu.conns[i].arrivedAt = time.Time{} // they have had their time to speak
			}
			stop := make(chan struct{})
			close(stop)
			if l.acquire(&fakeConn{from: come[4]}, stop) {
				t.Error("a place that nobody has left")
			}
			for i, x := range conns {
				if x.closed != (i == c.out) {
					t.Errorf("%s closed: %v", x.from, x.closed)
				}
			}
			l.release(conns[c.out])
			last := &fakeConn{from: come[4]}
			if !l.acquire(last, nil) {
				t.Error("no place after somebody has left")
			}
		})
	}
}

// A stranger's certificates are read up to a bound, and not kept waiting for.
func TestGiantHandshake(t *testing.T) {
	ca := newAuthority(t)
	here, there := net.Pipe()
	defer there.Close()
	for _, c := range []net.Conn{here, there} {
		if err := c.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
			t.Fatal(err)
		}
	}
	big := ca.issue(t, "n1")
	for range 100 {
		big.Certificates[0].Certificate = append(big.Certificates[0].Certificate, ca.cert.Raw)
	}
	big.InsecureSkipVerify, big.NextProtos = true, []string{alpnProtocol}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer here.Close()
	wg.Go(func() { _ = tls.Client(here, big).Handshake() })
	_, _, err := mustSecurity(t, ca.issue(t, "n2"), nil, "n2").handshake(there, false)
	if !errors.Is(err, fault.ErrTooLarge) || !strings.Contains(err.Error(), "shorter certificates") {
		t.Errorf("got %v, want ErrTooLarge", err)
	}
}
