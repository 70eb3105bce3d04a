package celltest

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// agingNetwork closes each connection at a fixed age, like a proxy with a time limit.
type agingNetwork struct {
	chubby.Network
	maxAge time.Duration
}

func (n agingNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, addr)
	if err == nil {
		time.AfterFunc(n.maxAge, func() { c.Close() })
	}
	return c, err
}

// Members keep their direct routes if a proxy ends busy connections at the age at which an MTU black
// hole would end them.
func TestProxyThatEndsOldConnectionsIsNoBlackHole(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	const maxAge = 30 * time.Second
	journals := new(journals)
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		follower := cell.Node(others(3, cell.Index(cell.Leader()))[0])
		cell.Delay(75*time.Millisecond, 75*time.Millisecond)
		for began := time.Now(); time.Since(began) < 5*maxAge; {
			mustSet(t, follower, "/key", "")
		}
		for _, n := range cell.Nodes() {
			if log := strings.Join(journals.take(n.Status().ID), "\n"); strings.Contains(log, "MTU") {
				t.Errorf("%s blames the MTU:\n%s", n.Status().ID, log)
			}
		}
	}, journals.options, func(o *chubby.Options) {
		o.HeartbeatTimeout, o.SessionLease = 2*time.Second, 30*time.Second
		o.Network = agingNetwork{o.Network, maxAge}
	})
}
