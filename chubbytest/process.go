package chubbytest

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest/internal/stacks"
	"github.com/chubbygo/chubby/internal/hook"
)

// Process is one run of [Service.Main]. Go cannot pause or kill goroutines, so a fault acts on
// everything that connects the process to the world: its Node, its connections, and its calls through
// [Call]. These wait while the process is paused, and fail after it has crashed or exited. All methods
// are safe for concurrent use.
type Process struct {
	// Node is the process's chubby node. Simulate opens and closes it.
	Node *chubby.Node

	sim     *simulation
	index   int
	name    string
	label   stacks.Label    // of the goroutines that no leader function has started
	gate    hook.Gate       // closed while the process is paused
	life    context.Context // cancelled when the process is dead
	die     context.CancelFunc
	sigterm context.CancelFunc
	crashed atomic.Bool               // set a moment before life is cancelled
	exited  atomic.Pointer[time.Time] // when Main returned an error by itself
}

// Listen is [Cell.Listen] for a server of this process. The listener and its connections freeze while
// the process is paused, and are closed when it crashes or exits.
func (p *Process) Listen(port int) net.Listener {
	host := p.sim.cell.net.Host(p.name)
	if p.isDead() {
		host = host.At(fmt.Sprintf("dead-%p", p)) // the port may belong to the next process by now
	}
	l, err := host.Listen(context.Background(), ":"+strconv.Itoa(port))
	if err != nil {
		panic("chubbytest: " + err.Error())
	}
	p.own(l)
	return processListener{l, p}
}

// Transport is [Cell.Transport] for the HTTP clients of this process. Its connections freeze while the
// process is paused, and are closed when it crashes or exits.
func (p *Process) Transport() *http.Transport {
	host := p.sim.cell.net.Host(p.name)
	return &http.Transport{DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
		if err := p.wait(); err != nil {
			return nil, err
		}
		return p.wrap(host.Dial(ctx, addr))
	}}
}

// wait returns when the process is not paused. It returns an error if the process is dead.
func (p *Process) wait() error {
	p.gate.Wait()
	if p.isDead() {
		return errDead
	}
	return nil
}

func (p *Process) isDead() bool { return p.crashed.Load() || p.life.Err() != nil }

// own closes socket when the process dies.
func (p *Process) own(socket interface{ Close() error }) (disown func() bool) {
	return context.AfterFunc(p.life, func() { socket.Close() })
}

func (p *Process) wrap(c net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return &processConn{c, p, p.own(c)}, nil
}

type processListener struct {
	net.Listener
	process *Process
}

func (l processListener) Accept() (net.Conn, error) { return l.process.wrap(l.Listener.Accept()) }

type processConn struct {
	net.Conn
	process *Process
	disown  func() bool
}

func (c *processConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if dead := c.process.wait(); dead != nil {
		return 0, dead
	}
	return n, err
}

func (c *processConn) Write(b []byte) (int, error) {
	if err := c.process.wait(); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

func (c *processConn) Close() error {
	c.disown()
	return c.Conn.Close()
}
