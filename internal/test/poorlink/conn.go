package poorlink

import (
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

// conn is one end of a connection.
type conn struct {
	in, out       *stream
	local, remote address
}

func (c *conn) Read(p []byte) (int, error) {
	s := c.in
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	for {
		switch {
		case !s.readerClosed.IsZero():
			return 0, net.ErrClosed
		case s.reset:
			return 0, syscall.ECONNRESET
		case hasPassed(s.readDeadline):
			return 0, os.ErrDeadlineExceeded
		case s.unread == 0 && hasPassed(s.writerClosed) && !s.isDown():
			return 0, io.EOF
		case len(s.inFlight) == 0:
			s.wait(s.readDeadline, s.writerClosed)
		case !hasPassed(s.inFlight[0].due):
			s.wait(s.readDeadline, s.inFlight[0].due)
		default:
			return s.receive(p), nil
		}
	}
}

func (c *conn) Write(p []byte) (n int, err error) {
	s := c.out
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	for n < len(p) {
		room := min(len(p)-n, sendBufferBytes-len(s.unsent), windowBytes-s.unread)
		switch {
		case !s.writerClosed.IsZero():
			return n, net.ErrClosed
		case s.reset, hasPassed(s.readerClosed) && !s.isDown():
			return n, syscall.ECONNRESET
		case hasPassed(s.writeDeadline):
			return n, os.ErrDeadlineExceeded
		case room == 0:
			s.wait(s.writeDeadline, s.readerClosed)
		default:
			s.unsent = append(s.unsent, p[n:n+room]...)
			s.unread += room
			n += room
			s.send()
		}
	}
	return n, nil
}

// Close ends this end's calls at once. The other end can still read what was written.
func (c *conn) Close() error {
	n := c.in.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if !c.in.readerClosed.IsZero() {
		return nil
	}
	known := time.Now().Add(n.roundTrip(c.out.from, c.out.to) / 2)
	c.in.readerClosed, c.out.writerClosed = known, known
	c.in.changed.Broadcast()
	c.out.changed.Broadcast()
	if !c.out.readerClosed.IsZero() {
		n.removeStream(c.in)
		n.removeStream(c.out)
	}
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) SetDeadline(t time.Time) error {
	c.in.update(func() { c.in.readDeadline = t })
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.update(func() { c.in.readDeadline = t })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.update(func() { c.out.writeDeadline = t })
	return nil
}
