package failovers

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// newPair returns two nodes with a witness, once the status allows either node to stop.
func newPair(t *testing.T, opts ...func(*chubby.Options)) (c *flushingCell, leader, follower int) {
	c = newFlushingCell(t, 2, append(opts, new(store).option)...)
	leader = c.awaitTolerance()
	return c, leader, 1 - leader
}

// A node that is being closed leaves the witness to its peer, however long that peer is silent.
func TestClosingNodeNeverBeginsToRunAlone(t *testing.T) {
	const silence = 8 * time.Second // longer than Close waits
	for _, closing := range []string{"leader", "follower"} {
		for _, trouble := range []string{"pause", "slow disk", "pause without disks"} {
			t.Run(closing+"/"+trouble, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, goes, stays := newPair(t, func(o *chubby.Options) {
						if trouble == "pause without disks" {
							o.Expect = 2
						}
					})
					if closing == "follower" {
						goes, stays = stays, goes
					}
					c.holdLock(goes) // Close must then write, to end the session.
					if trouble == "slow disk" {
						c.SlowDisk(stays, silence)
						time.AfterFunc(silence, func() { c.SlowDisk(stays, 0) })
					} else {
						c.Stall(stays)
						time.AfterFunc(silence, func() { c.Resume(stays) })
					}
					c.Stop(goes)
					if _, err := c.Node(stays).Get(c.within(time.Minute), "/a"); err != nil {
						t.Fatal(err)
					}
					c.timeWrite(stays)
				})
			})
		}
	}
}

// A Raft leader that gives way because of its slow disk does not take the witness while its peer stores its vote.
func TestSlowLeaderOfPairLeavesWitnessToPeer(t *testing.T) {
	wantUsuallyAtMost(t, 6*time.Second, func(t *testing.T) time.Duration {
		c, leader, follower := newPair(t)
		c.setFlush(follower, 150*time.Millisecond)
		writes := startWriters(c.testCell)
		time.Sleep(time.Second)
		began := time.Now()
		c.SlowDisk(leader, 4*time.Second)
		time.Sleep(defaultLease)
		writes.stop()
		return writes.longestPause(follower, began)
	})
}

// A Raft leader that has handed over does not take the witness while its peer stores its vote, so the
// pair survives the leader's death in that time.
func TestPairSurvivesDeathOfLeaderAfterHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, follower := newPair(t)
		c.SlowDisk(follower, 400*time.Millisecond)
		node := c.Node(leader)
		go func() { _ = node.TransferLeadership(c.within(time.Second), fmt.Sprint("n", follower)) }() // It times out.
		time.Sleep(300 * time.Millisecond)
		c.Kill(leader)
		c.timeWrite(follower)
	})
}

// A holder with a short lease keeps its lock if the successor dies during a handover.
func TestLeaderOfPairOutlivesItsSuccessor(t *testing.T) {
	wantUsuallyAtMost(t, 0, func(t *testing.T) (stopped int) {
		c, leader, follower := newPair(t, withShortLease)
		held := c.holdLock(leader)
		c.SlowDisk(follower, 30*time.Millisecond)
		time.Sleep(rand.N(time.Second))
		// The transfer fails, because the successor dies while it stores its term.
		go func() { _ = c.Node(leader).TransferLeadership(c.within(time.Second), fmt.Sprint("n", follower)) }()
		time.Sleep(20 * time.Millisecond)
		c.Crash(follower)
		if time.Sleep(3 * time.Second); held.Err() != nil {
			return 1
		}
		return 0
	})
}

// The Raft leader runs alone if its peer's disk hangs, also just after the peer has acknowledged an
// entry while the next one was on its way.
func TestLeaderOfPairNoticesDiskThatHangsBetweenEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, follower := newPair(t)
		c.SlowDisk(follower, 100*time.Millisecond)
		var writers sync.WaitGroup
		defer writers.Wait()
		writers.Go(func() {
			if _, err := c.Node(leader).Set(c.within(time.Minute), "/b", nil); err != nil {
				t.Error(err)
			}
		})
		time.Sleep(50 * time.Millisecond)
		c.SlowDisk(follower, 9*time.Second)
		if took := c.timeWrite(leader); took > 3*time.Second {
			t.Errorf("the write took %v, want at most 3 s", took)
		}
	})
}
