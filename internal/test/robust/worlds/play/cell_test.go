package play

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

const cellName = "test" // as in chubbytest

// cell has the members and the remote client, on a world's links and disks.
type cell struct {
	t     *testing.T
	world world.World
	log   *slog.Logger
	net   *poorlink.Net
	addrs []string
	// withDisks is nil in a diskless world, because chubbytest would then replace the Network.
	withDisks *chubbytest.Cell
	nodes     []*chubby.Node // by host; only the Victim's is ever replaced
	remote    *chubby.Client
}

func hostName(h world.Host) string { return fmt.Sprint("n", h) }

// newCell starts the members. The links are poor from the first packet on.
func newCell(t *testing.T, w world.World, log *slog.Logger) *cell {
	c := &cell{t: t, world: w, log: log, nodes: make([]*chubby.Node, w.Members)}
	c.net = poorlink.New(uint64(w.Seed)<<32+uint64(w.Play), w.RoundTrip)
	for a := range world.Remote + 1 {
		c.net.SetLink(hostName(a), c.link(a))
		for b := range a {
			c.net.SetRoundTrip(hostName(a), hostName(b), w.RoundTripBetween(a, b))
		}
	}
	for h := range world.Host(w.Members) {
		c.addrs = append(c.addrs, hostName(h)+":1")
	}
	if !w.Diskless {
		c.withDisks = chubbytest.NewCell(t, w.Members, c.configure)
	}
	for h := range world.Host(w.Members) {
		if w.Diskless {
			c.start(h)
			continue
		}
		c.withDisks.SlowDisk(int(h), w.FlushOf(h))
		c.nodes[h] = c.withDisks.Node(int(h))
	}
	return c
}

func (c *cell) link(h world.Host) poorlink.Link {
	return poorlink.Link{
		Rate:   poorlink.Rate(c.world.KbitOf(h)) * poorlink.Kbit,
		Queue:  c.world.Queue,
		Jitter: c.world.Jitter,
		Loss:   float64(c.world.LossPerMille) / 1000,
	}
}

func (c *cell) openHole(h world.Host) {
	link := c.link(h)
	link.MTUHole = true
	c.net.SetLink(hostName(h), link)
}

// holdPackets lets nothing pass a host's link for some time.
func (c *cell) holdPackets(h world.Host, d time.Duration) {
	link := c.link(h)
	link.Down = true
	c.net.SetLink(hostName(h), link)
	time.Sleep(d)
	c.heal(h)
}

func (c *cell) heal(h world.Host) { c.net.SetLink(hostName(h), c.link(h)) }

func (c *cell) configure(o *chubby.Options) {
	o.Network, o.Logger = c.net.Host(o.ID), c.log.With("host", o.ID)
	o.Secret, o.SessionLease = c.secret(), c.sessionLease()
	if c.world.Regional {
		o.HeartbeatTimeout = time.Second
	}
}

func (c *cell) secret() []byte {
	if c.world.Secret {
		return []byte("4f1c9a7be2d05638a1f7c3e9b8d20465")
	}
	return nil
}

func (c *cell) sessionLease() time.Duration {
	if c.world.Regional {
		return 30 * time.Second
	}
	return 0
}

func (c *cell) start(h world.Host) {
	if c.withDisks != nil {
		c.withDisks.Restart(int(h))
		c.nodes[h] = c.withDisks.Node(int(h))
		return
	}
	o := chubby.Options{ID: hostName(h), Cell: cellName, Listen: c.addrs[h], Expect: len(c.addrs), Join: slices.Clone(c.addrs)}
	c.configure(&o)
	node, err := chubby.Open(o)
	if err != nil {
		c.t.Fatal(err)
	}
	c.nodes[h] = node
}

func (c *cell) stop(h world.Host) {
	if c.withDisks != nil {
		c.withDisks.Stop(int(h))
	} else if err := c.nodes[h].Close(); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cell) waitReady(ctx context.Context) error {
	for _, node := range c.nodes {
		if err := node.WaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

// dial connects a remote client.
func (c *cell) dial(ctx context.Context) (*chubby.Client, error) {
	name := hostName(world.Remote)
	return chubby.Dial(ctx, chubby.DialOptions{
		Cell:         cellName,
		Addrs:        slices.Clone(c.addrs),
		Network:      c.net.Host(name),
		Logger:       c.log.With("host", name),
		Secret:       c.secret(),
		SessionLease: c.sessionLease(),
	})
}

func (c *cell) client(h world.Host) *chubby.Client {
	if h == world.Remote {
		return c.remote
	}
	return c.nodes[h].Client
}

// term returns the Raft term of a member that is never restarted.
func (c *cell) term() int64 { return int64(c.nodes[world.Leader].Status().Term) }
