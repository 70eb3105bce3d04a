package chubbytest

import (
	"context"
	"net"
	"net/http"
	"strconv"
)

// Outside stands for the machine of the dialled Clients in [Cell.Transport]. It reaches all nodes,
// also during a Partition.
const Outside = -1

// Listen opens a port on the machine of node i, for a server of your own. The address of the
// listener is like "n0:8080". Port 1 belongs to the node, and port 0 gives a free one.
//
// The network is in memory, so it works inside testing/synctest, where real sockets do not.
// Partitions, cuts and delays apply to its connections. The listener is closed when the test ends;
// close your server before that, so that its connections end too.
func (c *Cell) Listen(i, port int) net.Listener {
	c.tb.Helper()
	host := c.hostOf(i)
	l, err := c.net.Host(host).Listen(context.Background(), net.JoinHostPort(host, strconv.Itoa(port)))
	if err != nil {
		c.tb.Fatalf("chubbytest: listen beside node %d: %v", i, err)
	}
	c.tb.Cleanup(func() { l.Close() })
	return l
}

// Transport returns an HTTP transport that dials the listeners of [Cell.Listen] from the machine of
// node i, or from [Outside]. Its DialContext serves other protocols too. Its idle connections are
// closed when the test ends.
func (c *Cell) Transport(i int) *http.Transport {
	c.tb.Helper()
	name := clientHost
	if i != Outside {
		name = c.hostOf(i)
	}
	c.net.Roam(clientHost)
	host := c.net.Host(name)
	t := &http.Transport{
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) { return host.Dial(ctx, addr) },
	}
	c.tb.Cleanup(t.CloseIdleConnections)
	return t
}

// hostOf returns the name of the machine of node i.
func (c *Cell) hostOf(i int) string {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seat(i).id
}
