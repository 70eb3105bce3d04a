package poorlink

import (
	"context"
	"net"
	"syscall"
	"time"
)

const (
	handshakeRetry = time.Second // after which Linux sends a lost SYN again
	acceptBacklog  = 1024        // further dials are refused
	dialingPort    = "0"         // the local port of every dialled connection
)

// address is "host:port".
type address string

func (address) Network() string  { return "poorlink" }
func (a address) String() string { return string(a) }

// Host is one machine. It implements chubby.Network.
type Host struct {
	net    *Net
	name   string
	uplink *uplink
}

// Host returns the named machine. Names need no registration.
func (n *Net) Host(name string) Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return Host{net: n, name: name, uplink: n.ensureUplink(name)}
}

func (h Host) address(port string) address { return address(net.JoinHostPort(h.name, port)) }

// Listen opens the port of addr, which is "host:port", on this host.
func (h Host) Listen(_ context.Context, addr string) (net.Listener, error) {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	l := &listener{net: h.net, addr: h.address(port), backlog: make(chan net.Conn, acceptBacklog)}
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if h.net.listeners[l.addr] != nil {
		return nil, &net.OpError{Op: "listen", Addr: l.addr, Err: syscall.EADDRINUSE}
	}
	h.net.listeners[l.addr] = l
	return l, nil
}

// Dial connects to "host:port", which takes a round trip through the queues of both hosts. While a
// link is down, Dial keeps trying until ctx ends.
func (h Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	name, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	peer := h.net.Host(name)
	for {
		took, ok := h.tryHandshake(peer)
		select {
		case <-time.After(took):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if ok {
			return h.connect(peer, address(addr))
		}
	}
}

// tryHandshake decides how long one attempt to reach peer takes, and whether it succeeds.
func (h Host) tryHandshake(peer Host) (took time.Duration, ok bool) {
	n := h.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if h.uplink.Down || peer.uplink.Down || n.drawLoss(h.uplink, 1) || n.drawLoss(peer.uplink, 1) {
		return handshakeRetry, false
	}
	return n.roundTrip(h, peer) + h.uplink.backlog() + peer.uplink.backlog(), true
}

// connect gives one end of a new connection to the listener at remote, and returns the other end.
func (h Host) connect(peer Host, remote address) (net.Conn, error) {
	n := h.net
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.listeners[remote]
	if l == nil || len(l.backlog) == acceptBacklog {
		return nil, &net.OpError{Op: "dial", Addr: remote, Err: syscall.ECONNREFUSED}
	}
	there, back := newStream(h, peer), newStream(peer, h)
	n.streams = append(n.streams, there, back)
	local := h.address(dialingPort)
	l.backlog <- &conn{in: there, out: back, local: remote, remote: local} // has room, so it never blocks
	return &conn{in: back, out: there, local: local, remote: remote}, nil
}

type listener struct {
	net     *Net
	addr    address
	backlog chan net.Conn // closed by Close
}

func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) Accept() (net.Conn, error) {
	if c, ok := <-l.backlog; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

// Close frees the address, and closes the connections that nobody has accepted.
func (l *listener) Close() error {
	l.net.mu.Lock()
	if l.net.listeners[l.addr] == l {
		delete(l.net.listeners, l.addr)
		close(l.backlog)
	}
	l.net.mu.Unlock()
	for c := range l.backlog {
		c.Close()
	}
	return nil
}
