package sim

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
)

// outside is what befalls the ways between machines beyond what memnet does.
type outside struct {
	narrow atomic.Pointer[string] // the machine whose large messages are lost
	names  atomic.Int64           // how long the name service takes for an answer, in nanoseconds
}

// narrowest is the size from which on messages are lost on a way that is too narrow for them.
const narrowest = 1300

// machine is the network as one machine has it.
type machine struct {
	chubby.Network
	name string
	out  *outside
}

// LookupHost makes the transport look names up as it does for TCP.
func (m machine) LookupHost(ctx context.Context, host string) (hook.Hosts, error) {
	if d := m.out.names.Load(); d > 0 {
		if pause(ctx, time.Duration(d)); ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	return hook.Hosts{host}, nil
}

func (m machine) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := m.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &way{Conn: c, from: m}, nil
}

func (m machine) Listen(ctx context.Context, addr string) (net.Listener, error) {
	l, err := m.Network.Listen(ctx, addr)
	if err != nil {
		return nil, err
	}
	return door{l, m}, nil
}

type door struct {
	net.Listener
	m machine
}

func (d door) Accept() (net.Conn, error) {
	c, err := d.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &way{Conn: c, from: d.m}, nil
}

// way is a machine's end of a stream. What is lost is sent again and again, so nothing more gets through on it.
type way struct {
	net.Conn
	from  machine
	stuck atomic.Bool
}

func (w *way) Write(b []byte) (int, error) {
	if n := w.from.out.narrow.Load(); n != nil && *n == w.from.name && len(b) > narrowest {
		w.stuck.Store(true)
	}
	if w.stuck.Load() {
		return len(b), nil
	}
	return w.Conn.Write(b)
}
