package connlimit

import (
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"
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
			l := NewPending(4)
			var conns []*fakeConn
			come := strings.Fields(c.come)
			for _, from := range come[:4] {
				conns = append(conns, &fakeConn{from: from})
				if !l.Acquire(conns[len(conns)-1], nil) {
					t.Fatal("no place")
				}
			}
			for i := range l.mu.conns {
				l.mu.conns[i].arrivedAt = time.Time{} // they have had their time to speak
			}
			stop := make(chan struct{})
			close(stop)
			if l.Acquire(&fakeConn{from: come[4]}, stop) {
				t.Error("a place that nobody has left")
			}
			for i, x := range conns {
				if x.closed != (i == c.out) {
					t.Errorf("%s closed: %v", x.from, x.closed)
				}
			}
			l.Release(conns[c.out])
			last := &fakeConn{from: come[4]}
			if !l.Acquire(last, nil) {
				t.Error("no place after somebody has left")
			}
			if l.Release(last); len(l.mu.conns) != 3 {
				t.Error("a released connection is still listed")
			}
		})
	}
}
