package failures

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// dialFault returns the error of a new connection, or nil. With memnet.ErrTimeout, the dial hangs.
type dialFault func(from, to string) error

func dropIf(dropped bool) error {
	if dropped {
		return memnet.ErrTimeout
	}
	return nil
}

func noFault(_, _ string) error { return nil }

// In these faults, n0 is the sick member.

func closedPort(_, to string) error { return dropIf(to == "n0") }

func noDescriptors(from, to string) error {
	if from == "n0" {
		return syscall.EMFILE
	}
	return closedPort(from, to)
}

// firewalled is a cell whose new connections can fail while its open connections work.
type firewalled struct {
	*chubbytest.Cell
	t     *testing.T
	net   *memnet.Net
	fault atomic.Pointer[dialFault]

	mu struct {
		sync.Mutex
		toSick []net.Conn // the connections that the other members have opened to n0
	}
}

type firewalledHost struct {
	*memnet.Host
	id   string
	cell *firewalled
}

func (h firewalledHost) Dial(ctx context.Context, addr string) (net.Conn, error) {
	to, _, _ := net.SplitHostPort(addr)
	if err := (*h.cell.fault.Load())(h.id, to); err != nil {
		if err == memnet.ErrTimeout {
			<-ctx.Done()
		}
		return nil, err
	}
	conn, err := h.Host.Dial(ctx, addr)
	if err == nil && to == "n0" {
		h.cell.mu.Lock()
		defer h.cell.mu.Unlock()
		h.cell.mu.toSick = append(h.cell.mu.toSick, conn)
	}
	return conn, err
}

// runFirewalled runs f in virtual time, on a cell whose Raft leader is n0.
func runFirewalled(t *testing.T, size int, f func(*testing.T, *firewalled), opts ...func(*chubby.Options)) {
	synctest.Test(t, func(t *testing.T) {
		c := &firewalled{t: t}
		c.failDials(noFault)
		defer c.failDials(noFault)
		c.Cell = chubbytest.NewCell(t, size, append([]func(*chubby.Options){func(o *chubby.Options) {
			host := o.Network.(*memnet.Host)
			c.net, o.Network = host.Net(), firewalledHost{host, o.ID, c}
		}}, opts...)...)
		c.transfer("n0")
		f(t, c)
	})
}

func (c *firewalled) failDials(f dialFault) { c.fault.Store(&f) }

// shutOut starts a fault, and closes the connections to n0. The connections from n0 stay open.
func (c *firewalled) shutOut(f dialFault) {
	c.failDials(f)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.mu.toSick {
		_ = conn.Close()
	}
}

// transfer makes a member the Raft leader, and waits until the followers have closed their unused
// connections to each other.
func (c *firewalled) transfer(to string) {
	c.t.Helper()
	var err error
	for range 5 {
		err = c.Leader().TransferLeadership(c.t.Context(), to)
		time.Sleep(3 * time.Second)
		if c.Leader().Status().ID == to {
			return
		}
	}
	c.t.Fatalf("%s does not become the Raft leader: %v", to, err)
}

func (c *firewalled) write(node int, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	_, err := c.Node(node).Set(ctx, "/key", nil)
	return err
}

func (c *firewalled) lock(node int) *chubby.Lock {
	c.t.Helper()
	lock, err := c.Node(node).Lock(c.t.Context(), "/lock")
	if err != nil {
		c.t.Fatal(err)
	}
	return lock
}
