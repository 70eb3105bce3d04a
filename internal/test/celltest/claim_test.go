package celltest

import (
	"bytes"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// volumeCell has nodes with real directories, on addresses that are not loopback.
type volumeCell struct {
	t     *testing.T
	net   *memnet.Net
	root  string
	peers []string
	nodes map[string]*chubby.Node

	witness chubby.Witness // of the nodes that start from now on; may be nil
}

// withVolumeCell runs f in virtual time, on members that are in Peers, run on the disk "volume", and have /key.
func withVolumeCell(t *testing.T, peers []string, f func(*testing.T, *volumeCell)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &volumeCell{t: t, net: memnet.New(), root: t.TempDir(), peers: peers, nodes: map[string]*chubby.Node{}}
		c.restart("volume", peers...)
		mustSet(t, c.nodes[peers[0]], "/key", "kept")
		f(t, c)
	})
}

// options returns those of a node on the named disk, or without Dir for "".
func (c *volumeCell) options(disk, id string) chubby.Options {
	o := chubby.Options{ID: id, Listen: id + ":1", Network: c.net.Host(id), Sync: chubby.SyncNever, Peers: map[string]string{}}
	for _, peer := range c.peers {
		o.Peers[peer] = peer + ":1"
	}
	if disk != "" {
		o.Dir = filepath.Join(c.root, disk, id)
	}
	if c.witness != nil {
		o.Witness, o.Sync = c.witness, chubby.SyncAlways
	}
	return o
}

func (c *volumeCell) open(o chubby.Options) *chubby.Node {
	c.t.Helper()
	n, err := chubby.Open(o)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { n.Close() })
	c.nodes[o.ID] = n
	return n
}

func (c *volumeCell) stop(ids ...string) {
	for _, id := range ids {
		if n := c.nodes[id]; n != nil {
			n.Close()
		}
	}
}

// restart stops the nodes, and then starts them on the named disk.
func (c *volumeCell) restart(disk string, ids ...string) {
	c.t.Helper()
	c.stop(ids...)
	for _, id := range ids {
		c.open(c.options(disk, id))
	}
}

// join adds a member with a volume that knows only the first node.
func (c *volumeCell) join(id string, nonvoter bool) *chubby.Node {
	c.t.Helper()
	o := c.options("volume", id)
	o.Peers, o.Join, o.Nonvoter = nil, []string{c.peers[0] + ":1"}, nonvoter
	n := c.open(o)
	awaitReady(c.t, n)
	return n
}

func (c *volumeCell) dial() *chubby.Client {
	c.t.Helper()
	o := chubby.DialOptions{Network: c.net.Host("client")}
	for _, id := range c.peers {
		o.Addrs = append(o.Addrs, id+":1")
	}
	client, err := chubby.Dial(within(c.t, time.Minute), o)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { client.Close() })
	return client
}

// wantNoCell fails unless node id stays without a cell, and names the caller that keeps it from bootstrapping one.
func (c *volumeCell) wantNoCell(id, caller string) {
	c.t.Helper()
	n := c.nodes[id]
	if _, err := n.Lock(within(c.t, 15*time.Second), "/job"); err == nil {
		c.t.Fatalf("%s grants a lock", id)
	}
	if s := n.Status(); s.CellID != "" || !strings.Contains(s.Waits, caller) || !strings.Contains(s.Waits, "knows a cell") {
		c.t.Fatalf("%s is in cell %q, and waits for %q; want no cell, because of %s", id, s.CellID, s.Waits, caller)
	}
}

// A first node that restarts without its data grants no lock while a member of its cell calls it.
func TestEmptyFirstNodeHeedsMember(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, disk string
		others     []string
		nonvoter   bool
		down       time.Duration
	}{
		{"Raft leader", "root", []string{"m1", "m2"}, false, 0},
		{"Raft leader, after a minute", "root", []string{"m1", "m2"}, false, time.Minute},
		{"without Dir", "", []string{"m1", "m2"}, false, 0},
		{"voter without a quorum", "root", []string{"m1"}, false, time.Minute},
		{"nonvoter", "root", []string{"m1"}, true, 0},
		{"nonvoter, after a minute", "root", []string{"m1"}, true, time.Minute},
	} {
		if !slow.Enabled() && c.name != "Raft leader" {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			withVolumeCell(t, []string{"a"}, func(t *testing.T, cell *volumeCell) {
				for _, id := range c.others {
					cell.join(id, c.nonvoter)
				}
				awaitLock(t, cell.nodes["m1"].Client, "/job")
				cell.stop("a")
				time.Sleep(c.down)
				cell.restart(c.disk, "a")
				cell.wantNoCell("a", "but m")
				cell.restart("volume", "a")
				wantGet(t, cell.nodes["a"], "/key", "kept")
			})
		})
	}
}

// A remote client keeps nodes without their volumes from bootstrapping, and so can use the cell when they are back.
func TestEmptyPeersHeedClient(t *testing.T) {
	t.Parallel()
	withVolumeCell(t, []string{"a", "b", "c"}, func(t *testing.T, cell *volumeCell) {
		client := cell.dial()
		cell.stop(cell.peers...)
		time.Sleep(time.Minute)
		cell.restart("root", cell.peers...)
		cell.wantNoCell("a", "a client")
		cell.restart("volume", cell.peers...)
		if _, err := client.Get(within(t, time.Minute), "/key"); err != nil {
			t.Error(err)
		}
	})
}

// A client of the old cell does not prevent the starts that an operator wants.
func TestClaimOfClientAllowsDeliberateStart(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for name, start := range map[string]func(*testing.T, *volumeCell, *chubby.Client){
		"the client is closed": func(_ *testing.T, c *volumeCell, client *chubby.Client) {
			c.restart("new", c.peers...)
			c.wantNoCell("a", "a client")
			client.Close()
		},
		"another cell name": func(_ *testing.T, c *volumeCell, _ *chubby.Client) {
			c.stop(c.peers...)
			for _, id := range c.peers {
				o := c.options("new", id)
				o.Cell = "staging"
				c.open(o)
			}
		},
		"a single server": func(_ *testing.T, c *volumeCell, _ *chubby.Client) {
			c.stop(c.peers...)
			c.peers = c.peers[:1]
			c.restart("new", "a")
		},
		"a restore": func(t *testing.T, c *volumeCell, client *chubby.Client) {
			var backup bytes.Buffer
			err := client.Backup(within(t, time.Minute), &backup)
			c.stop(c.peers...)
			if err := errors.Join(err, chubby.Restore(&backup, c.options("new", "a"))); err != nil {
				t.Fatal(err)
			}
			c.restart("new", c.peers...)
			wantGet(t, c.nodes["b"], "/key", "kept")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withVolumeCell(t, []string{"a", "b"}, func(t *testing.T, cell *volumeCell) {
				start(t, cell, cell.dial())
				awaitReady(t, cell.nodes["a"])
			})
		})
	}
}

// A pair starts without its volumes, and no client runs. The register knows the cell, so both nodes wait and say why,
// also while the register is down. With their volumes they need no register. After its deletion they start empty.
func TestEmptyPairHeedsWitness(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := new(register)
		cell := &volumeCell{t, memnet.New(), t.TempDir(), []string{"a", "b"}, map[string]*chubby.Node{}, w}
		cell.restart("volume", cell.peers...)
		mustSet(t, cell.nodes["a"], "/key", "kept")
		time.Sleep(5 * time.Second) // The witness gets its vote.

		cell.restart("root", cell.peers...)
		cell.wantNoCell("a", "the witness")
		cell.wantNoCell("b", "the witness")
		w.change(func() { w.down = true })
		time.Sleep(15 * time.Second)
		for id, n := range cell.nodes {
			if s := n.Status(); s.CellID != "" || !strings.Contains(s.Waits, "cannot ask the witness") {
				t.Fatalf("%s is in cell %q, and waits for %q", id, s.CellID, s.Waits)
			}
		}

		cell.restart("volume", cell.peers...)
		wantGet(t, cell.nodes["a"], "/key", "kept")

		cell.restart("root", cell.peers...)
		w.change(func() { w.down, w.value, w.writes = false, nil, 0 })
		awaitReady(t, cell.nodes["a"])
	})
}
