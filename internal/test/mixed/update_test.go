package mixed

import (
	"fmt"
	"slices"
	"testing"

	"github.com/chubbygo/chubby/internal/state/level"
)

// A rolling update under load keeps the cell and its keys, and the remote client and the command of the
// last release work with the updated cell.
func TestRollingUpdate(t *testing.T) {
	withEachStorage(t, func(c *cell) {
		a := c.rollLeader("a", next)
		for _, id := range []string{a, "b"} {
			c.makeRaftLeader(id)
			c.rotateLeaders()
			c.verify("the Raft leader is " + c.nodes[id].name)
		}
		c.awaitAgreement()
		c.rollLeader("b", next)
		c.awaitLevel(lastLevel)

		c.makeLeader(c.client) // It leads while the level rises.
		c.roll("c", next)
		c.awaitLevel(level.Release)
		c.useLastCommand(a)
		c.rotateLeaders()
		c.verify("the cell has the level of the checkout")
	})
}

// useLastCommand runs the everyday commands of the last release. member is the ID of a node.
func (c *cell) useLastCommand(member string) {
	c.command(last, "HEALTHY", "status")
	c.command(last, c.addrs[member], "members")
	c.command(last, "", "set", "/command/key", "from the last release")
	c.command(next, "from the last release", "get", "/command/key")
	c.command(next, "", "set", "/command/key", "from the checkout")
	c.command(last, "from the checkout", "get", "/command/key")
	c.command(last, "key", "ls", "/command")
	c.command(last, ElectionPath, "locks")
	c.makeLeader(c.nodes[member])
	c.command(last, c.nodes[member].name, "leader", ElectionPath)
	c.command(last, "its value", "elect", "/command/election", "--value", "its value",
		"--", last.program("chubby"), "leader", "/command/election")
	c.command(last, "", "lock", LockPath, "--", last.program("service"), "command", c.file("ledger"), "once")
	if c.history().count("command", Ended, LockPath) == 0 {
		c.t.Error("chubby lock has not run its program")
	}
	c.command(last, "", "backup", c.file("backup"))
	c.command(last, "", "verify", c.file("backup"))
}

// After two of three nodes are updated, another rolling update brings the last release back.
func TestRollbackFromHalfway(t *testing.T) {
	withEachStorage(t, func(c *cell) {
		a, b := c.roll("a", next), c.roll("b", next)
		c.makeRaftLeader(a)
		c.rollLeader(b, last)
		c.rollLeader(a, last)
		c.awaitLevel(lastLevel)
	})
}

// Halfway through an update, two nodes crash, and the application's leader survives. With disks the cell
// continues with every write. Without disks the next cell continues from the survivor's copy.
func TestLostQuorumHalfway(t *testing.T) {
	t.Parallel()
	for r, ids := range map[release]struct {
		survivor string
		victims  []string
	}{next: {"b", []string{"a", "c"}}, last: {"c", []string{"a", "b"}}} {
		t.Run("survivor="+string(r), func(t *testing.T) {
			withEachStorage(t, func(c *cell) {
				// Without disks, a writes the bootstrap list, and has another release than the survivor.
				c.restart("b", next)
				if r == last {
					c.restart("a", next)
				}
				c.makeLeader(c.nodes[ids.survivor])
				if c.storage == memory {
					c.crashAndLoseCell(ids.survivor, ids.victims...)
				} else {
					c.crashAndRestart(ids.victims, c.awaitNoLeader)
				}
				c.verify("the quorum is back")
				c.rotateLeaders()
				c.awaitLevel(lastLevel)
			})
		})
	}
}

// awaitNoLeader waits until the application's leader has stopped, because its lease has run out.
func (c *cell) awaitNoLeader() {
	c.t.Helper()
	c.await("the leader to stop", func() error {
		if leader := c.history().leader(); leader != "" {
			return fmt.Errorf("%s works without a quorum", leader)
		}
		return nil
	})
}

// After a crash of all replicas halfway through an update, both releases bootstrap one empty cell, and agree
// on its state, whichever release writes the bootstrap list.
func TestEmptyBootstrapHalfway(t *testing.T) {
	c := newCell(t, memory)
	// The replica with the smallest ID writes the list.
	for _, releases := range [][]release{{last, next, next}, {next, last, next}} {
		c.stopLoad()
		c.kill(c.ids()...)
		gone := slices.Clone(c.started)
		c.mayBeLost = func(r Record) bool {
			return slices.ContainsFunc(gone, func(p *process) bool { return p.name == r.Process })
		}
		for i, id := range c.ids() {
			c.startIdle(id, releases[i])
		}
		c.awaitNewEpoch()
		c.startLoad()
		c.verify(fmt.Sprint("a new cell runs the releases ", releases))
	}
	c.awaitAgreement()
}
