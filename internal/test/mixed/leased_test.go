package mixed

import (
	"fmt"
	"testing"
	"time"
)

// A cell without Join keeps its keys and has one holder through a rolling update and a rollback, and
// between the two, a crash of all replicas loses no acknowledged write.
func TestRollingUpdateAndRollbackWithoutJoin(t *testing.T) {
	t.Parallel()
	for size := 3; size > 0; size-- { // The largest cells take longest, so they begin.
		for _, releaseOnCrash := range []bool{false, true} {
			t.Run(fmt.Sprintf("size=%d,ReleaseOnCrash=%v", size, releaseOnCrash), func(t *testing.T) {
				c := startCell(t, setup{leased, size, releaseOnCrash})
				c.rollAll(next)

				c.crashAndRestart(c.ids(), func() {})
				c.awaitNewEpoch()
				c.verify("all replicas have crashed and restarted")

				c.rollAll(last)
				c.restartFromMirror(last)
			})
		}
	}
}

// rollAll rolls each node while it is the application's leader. Among three voters, the Raft leadership
// also moves to each release and back, because the Raft leader saves the keys and renews the head.
func (c *cell) rollAll(r release) {
	c.t.Helper()
	old := c.ids()
	for i, id := range old {
		replacement := c.rollLeader(id, r)
		if c.size < 3 || i > 0 {
			continue
		}
		for _, leader := range []string{replacement, old[2]} {
			c.makeRaftLeader(leader)
			c.verify("the Raft leader is " + c.nodes[leader].name)
		}
	}
}

// Halfway through the update of a pair with ReleaseOnCrash, one replica crashes. The next cell overlaps no
// holder, and has all that was saved, whichever release survives.
func TestCrashHalfwayWithoutJoin(t *testing.T) {
	t.Parallel()
	for _, r := range []release{last, next} {
		t.Run("survivor="+string(r), func(t *testing.T) {
			c := startCell(t, setup{leased, 2, true})
			survivor, victim := c.roll("a", next), "b"
			if r == last {
				survivor, victim = victim, survivor
			}
			c.makeLeader(c.nodes[survivor])
			c.allowLossAfter(c.awaitSaved()) // A Raft leader of the last release acknowledges unsaved writes.
			c.crashAndRestart([]string{victim}, func() {})
			c.awaitNewEpoch()
			c.verify("the pair is back")
		})
	}
}

// awaitSaved waits until the mirror has each write that was acknowledged before the call, and returns
// the newest revision of these.
func (c *cell) awaitSaved() uint64 {
	c.t.Helper()
	revision := c.lastWrite()
	acknowledged := time.Now()
	c.await("a save", func() error {
		age := time.Since(acknowledged)
		if m := c.awaitHealthy().Mirror; !m.Saves || m.Lag >= age {
			return fmt.Errorf("the Raft leader reports %+v", m)
		}
		return nil
	})
	return revision
}
