package sim

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
)

// networkFaults are the faults of the network that memnet does not simulate.
type networkFaults struct {
	narrowHost atomic.Pointer[string] // the machine whose large messages are lost
	nameDelay  atomic.Int64           // how long the name service takes for a response, in nanoseconds
	dns        dnsOutage
}

// packetBytesMax is the size of the largest write that gets through a network that loses large
// packets.
const packetBytesMax = 1300

// machine is the network as one machine sees it, with networkFaults.
type machine struct {
	chubby.Network
	name   string
	faults *networkFaults
}

// LookupHost makes the transport look names up as it does for TCP.
func (m machine) LookupHost(ctx context.Context, host string) (hook.Hosts, error) {
	if d := m.faults.nameDelay.Load(); d > 0 {
		pause(ctx, time.Duration(d))
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	if err := m.faults.dns.query(ctx, host); err != nil {
		return nil, err
	}
	return hook.Hosts{host}, nil
}

func (m machine) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := m.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &lossyConn{Conn: c, from: m}, nil
}

func (m machine) Listen(ctx context.Context, addr string) (net.Listener, error) {
	l, err := m.Network.Listen(ctx, addr)
	if err != nil {
		return nil, err
	}
	return lossyListener{l, m}, nil
}

type lossyListener struct {
	net.Listener
	m machine
}

func (d lossyListener) Accept() (net.Conn, error) {
	c, err := d.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &lossyConn{Conn: c, from: d.m}, nil
}

// lossyConn is a machine's end of a stream. After a large write is lost, nothing more gets through,
// because TCP would resend that packet forever.
type lossyConn struct {
	net.Conn
	from  machine
	stuck atomic.Bool
}

func (w *lossyConn) Write(b []byte) (int, error) {
	if n := w.from.faults.narrowHost.Load(); n != nil && *n == w.from.name && len(b) > packetBytesMax {
		w.stuck.Store(true)
	}
	if w.stuck.Load() {
		return len(b), nil
	}
	return w.Conn.Write(b)
}
