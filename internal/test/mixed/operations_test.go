package mixed

import (
	"fmt"
	"testing"

	"github.com/chubbygo/chubby/internal/state/level"
)

// restart stops a node, and starts it with the given release, at the same address and with its disk.
func (c *cell) restart(id string, r release) {
	c.t.Helper()
	if c.storage == disks { // so that the other release starts from a snapshot of this one
		c.askUntilDone(c.nodes[id], Snapshot)
	}
	c.stop(id)
	c.start(id, r)
	c.verify(fmt.Sprintf("%s runs the %s release", id, r))
}

// roll changes the release of a node as docs/upgrading.md says: a node with a disk restarts, and a
// replica without a disk stops once its replacement is ready. roll returns the ID of the new process.
func (c *cell) roll(id string, r release) string {
	c.t.Helper()
	if c.storage == disks {
		c.restart(id, r)
		return id
	}
	replacement := id + "x"
	c.list(replacement)
	c.start(replacement, r)
	c.awaitHealthy()
	c.stop(id)
	delete(c.addrs, id)
	c.writeAddressFile()
	c.verify(fmt.Sprintf("%s with the %s release has replaced %s", replacement, r, id))
	return replacement
}

// rollLeader rolls a node while it is the application's leader, so that it drains and hands over.
func (c *cell) rollLeader(id string, r release) string {
	c.t.Helper()
	c.makeLeader(c.nodes[id])
	return c.roll(id, r)
}

// upgrade restarts all nodes with the checkout, and waits for its feature level.
func (c *cell) upgrade() {
	c.t.Helper()
	for _, id := range c.ids() {
		c.restart(id, next)
	}
	c.awaitLevel(level.Release)
	// A leader that is elected now leaves the marks of the new level in the state.
	c.rotateLeaders()
}

// skipUnlessLevelRises skips a test that needs a feature level which the last release lacks.
func skipUnlessLevelRises(t *testing.T) {
	if lastLevel == level.Release {
		t.Skip("both releases have the same feature level")
	}
}

// makeLeader lets the application's leaders step down until p leads.
func (c *cell) makeLeader(p *process) {
	c.t.Helper()
	c.await(p.name+" to lead", func() error {
		leader := c.history().leader()
		if leader == p.name {
			return nil
		}
		for _, other := range c.running() {
			if other != p {
				c.ask(other, StepDown)
			}
		}
		return fmt.Errorf("%q leads", leader)
	})
}

// rotateLeaders lets each process lead the election once.
func (c *cell) rotateLeaders() {
	c.t.Helper()
	for _, p := range c.running() {
		c.makeLeader(p)
	}
}

// makeRaftLeader moves the Raft leadership to a node, with the command of the last release.
func (c *cell) makeRaftLeader(id string) {
	c.t.Helper()
	c.await(id+" to be the Raft leader", func() error {
		leader := c.ask(c.nodes[id], Status).Status.LeaderID
		if leader == id {
			return nil
		}
		_, err := c.tryCommand(last, "transfer", id)
		return fmt.Errorf("%q leads; the command's error: %v", leader, err)
	})
}

// crashAndLoseCell kills replicas without disks, so that only the survivor has the cell's state, and
// restarts them. The next cell must have the keys of the survivor's copy. That is every write which
// the survivor had applied before the crash. Only the writes between then and the crash may be lost.
func (c *cell) crashAndLoseCell(survivor string, victims ...string) {
	c.t.Helper()
	var applied uint64
	acknowledged := c.lastWrite()
	c.await("the survivor to apply all writes", func() error {
		if applied = c.ask(c.nodes[survivor], Status).Status.Revision; applied < acknowledged {
			return fmt.Errorf("it has revision %d, want %d", applied, acknowledged)
		}
		return nil
	})
	c.crashAndRestart(victims, func() {})
	c.allowLossAfter(applied)
	c.awaitNewEpoch()
	if b := c.ask(c.nodes[survivor], Status).Status.Bootstrap; !b.KeptKeys || b.Survivor != survivor {
		c.t.Errorf("the next cell began with %+v, want the keys of %s", b, survivor)
	}
}

// allowLossAfter excuses the loss of this cell's writes after the revision. The revisions of the next
// cell jump far ahead, so none of its writes is excused.
func (c *cell) allowLossAfter(revision uint64) {
	c.mayBeLost = func(r Record) bool { return revision < r.Revision && r.Revision < revision+1e6 }
}

// crashAndRestart kills the nodes together, calls meanwhile, and starts them with the same releases.
func (c *cell) crashAndRestart(ids []string, meanwhile func()) {
	var victims []*process
	for _, id := range ids {
		victims = append(victims, c.nodes[id])
	}
	c.kill(ids...)
	meanwhile()
	for _, p := range victims {
		c.start(p.id, p.release)
	}
}
