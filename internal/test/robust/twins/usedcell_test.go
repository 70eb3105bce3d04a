package twins

import (
	"bytes"
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

const (
	lease = 12 * time.Second
	// nearest is the node that is the subject, or that a remote subject prefers as its home.
	nearest      = 1
	heldLock     = "/held"
	balancerAddr = "balancer:1"
)

// memberAddrs has the addresses that chubbytest gives to three nodes.
var memberAddrs = []string{"n0:1", "n1:1", "n2:1"}

// usedCell is the cell of a history: three members in a LAN, and the subject.
type usedCell struct {
	*chubbytest.Cell
	t       *testing.T
	net     *memnet.Net
	subject *chubby.Client
	home    atomic.Int32 // the member that has got a remote subject's request for heldLock
}

func startUsedCell(t *testing.T, h history) *usedCell {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // A bubble must not end before its timers.
	c := &usedCell{t: t}
	c.Cell = chubbytest.NewCell(t, len(memberAddrs), func(o *chubby.Options) {
		setLogger(t, o)
		c.net, o.SessionLease = netOf(o), lease
	})
	leader := 0
	if h.victim == leadingHome {
		leader = nearest
	}
	if err := c.Leader().TransferLeadership(t.Context(), nodeID(leader)); err != nil {
		t.Fatal(err)
	}
	c.Delay(lan/2, lan/2)
	c.eachNode(func(i int) {
		if i != nearest {
			c.net.Distance(nodeID(i), lan)
		}
	})
	time.Sleep(time.Second)

	c.subject = c.Node(nearest).Client
	if h.subject != member {
		c.subject = c.DialWith(func(o *chubby.DialOptions) {
			o.Network, o.SessionLease = &subjectNetwork{Network: o.Network, home: &c.home}, lease
			if h.subject == oneAddress {
				o.Addrs = []string{balancerAddr}
			}
		})
	}
	return c
}

func (c *usedCell) leader() int { return c.Index(c.Leader()) }

func (c *usedCell) eachNode(f func(i int)) {
	for i := range memberAddrs {
		f(i)
	}
}

func (c *usedCell) lock(path string) *chubby.Lock {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	lock, err := c.subject.Lock(ctx, path)
	if err != nil {
		c.t.Fatal(err)
	}
	return lock
}

// subjectNetwork adds a load balancer, which takes the members in turn and has no health checks. It
// also finds out the client's home, which the API does not tell.
type subjectNetwork struct {
	chubby.Network
	turn atomic.Int32
	home *atomic.Int32
}

func (n *subjectNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr == balancerAddr {
		addr = memberAddrs[int(n.turn.Add(1))%len(memberAddrs)]
	}
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &subjectConn{Conn: conn, member: int32(slices.Index(memberAddrs, addr)), home: n.home}, nil
}

type subjectConn struct {
	net.Conn
	member int32
	home   *atomic.Int32
}

func (c *subjectConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(heldLock)) {
		c.home.Store(c.member)
	}
	return c.Conn.Write(b)
}
