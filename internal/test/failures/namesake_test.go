package failures

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// openNamesake starts a cell of one node on n2's host, with n2's ID.
func (c *firewalled) openNamesake(cell, addr string) *chubby.Node {
	c.t.Helper()
	o := chubby.Options{ID: "n2", Cell: cell, Listen: addr, Network: c.net.Host("n2")}
	rareHeartbeats(&o)
	n, err := chubby.Open(o)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = n.Close() })
	return n
}

// misledNetwork leads dials for n2 to another port while isMisled is set, like a wrong DNS record.
type misledNetwork struct {
	chubby.Network
	isMisled *atomic.Bool
}

func (n misledNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr == "n2:1" && n.isMisled.Load() {
		addr = "n2:2"
	}
	return n.Network.Dial(ctx, addr)
}

func skipLongDialCheck(t *testing.T) {
	t.Helper()
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("takes many minutes of virtual time")
	}
}

// The dial check does not stop an unrelated lone node that has a member's ID and its outdated address.
func TestDialCheckStopsNoNamesake(t *testing.T) {
	skipLongDialCheck(t)
	outdated := false
	runFirewalled(t, 3, func(t *testing.T, c *firewalled) {
		outdated = true
		c.Restart(1)
		time.Sleep(20 * time.Second) // A node that starts dials the members by their names.
		namesake := c.openNamesake("billing", "n2:2")
		time.Sleep(6 * time.Minute)
		if err := namesake.Err(); err != nil {
			t.Error(err)
		}
	}, rareHeartbeats, func(o *chubby.Options) {
		if outdated {
			o.Peers = maps.Clone(o.Peers)
			o.Peers["n2"] = "n2:2"
		}
	})
}

// The dial check reports a voter whose only address leads to a namesake, and sends no relay there.
func TestDialCheckReportsNamesake(t *testing.T) {
	skipLongDialCheck(t)
	var isMisled atomic.Bool
	runFirewalled(t, 4, func(t *testing.T, c *firewalled) {
		time.Sleep(20 * time.Second)
		namesake := c.openNamesake("billing", "n2:2")
		isMisled.Store(true)
		defer isMisled.Store(false)
		time.Sleep(8 * time.Minute)
		if got := c.Node(1).Status().Risks; len(got) != 1 || got[0].Option != "Network" {
			t.Errorf("n1 reports %v, want a risk for Network", got)
		}
		if err := namesake.Err(); err != nil {
			t.Error(err)
		}
	}, rareHeartbeats, func(o *chubby.Options) { o.Network = misledNetwork{o.Network, &isMisled} })
}

// The dial check accepts a relay between two voters, also if other members respond at the addresses of Join.
func TestDialCheckAcceptsRelay(t *testing.T) {
	skipLongDialCheck(t)
	runFirewalled(t, 4, func(t *testing.T, c *firewalled) {
		joined := c.Add()
		time.Sleep(time.Minute)
		c.Cut(1, joined)
		c.Cut(joined, 1)
		c.expectNoRisk(9 * time.Minute)
		c.Crash(0)
		if err := errors.Join(c.write(1, 2*time.Minute), c.write(joined, 2*time.Minute)); err != nil {
			t.Error(err)
		}
	}, rareHeartbeats)
}

// A member that has lost its disk and its Peers stops its second cell, even if only a relay reaches it.
func TestWipedMemberIsNoHarmlessNamesake(t *testing.T) {
	for _, relayed := range []bool{false, true} {
		t.Run(fmt.Sprint("relayed=", relayed), func(t *testing.T) {
			runFirewalled(t, 3, func(t *testing.T, c *firewalled) {
				c.Crash(2)
				if relayed {
					c.Cut(0, 2)
					c.Cut(2, 0)
				}
				wiped := c.openNamesake(c.Node(0).Status().Cell, "n2:1")
				select {
				case <-wiped.Done():
				case <-time.After(2 * time.Minute):
				}
				if err := wiped.Err(); !errors.Is(err, chubby.ErrWrongCell) {
					t.Errorf("got %v, want ErrWrongCell", err)
				}
			}, rareHeartbeats)
		})
	}
}
