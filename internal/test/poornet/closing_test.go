package poornet

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/internal/test/writeload"
)

// closeLimit is the longest Close with the default options, unless removals make progress.
const closeLimit = 7 * time.Second

// heirPoll is how long a replica that was not removed waits for silent members to say that they have the keys.
const heirPoll = 1500 * time.Millisecond

// withSecret adds a round trip to the handshake of each connection.
func withSecret(o *chubby.Options) { o.Secret = []byte("4f1c9a7be2d05638a1f7c3e9b8d20465") }

func withDisks(*chubby.Options) {}

func withoutDisks(o *chubby.Options) { o.Expect = 3 }

// newOrderedCell returns a cell that has /key, and the numbers of its nodes with the Raft leader's first.
func newOrderedCell(
	t *testing.T, members int, roundTrip time.Duration, options ...func(*chubby.Options),
) (*chubbytest.Cell, []int) {
	t.Helper()
	cell := chubbytest.NewCell(t, members, append(options, withSecret)...)
	// The distance comes later, because a contested first election would open connections between
	// followers, which members that join a running cell do not have.
	time.Sleep(3 * time.Second)
	writeValues(t, cell.Leader().Client, 1, 0)
	cell.Delay(roundTrip*9/20, roundTrip/2)
	time.Sleep(10 * time.Second)
	order, leader := make([]int, members), cell.Index(cell.Leader())
	for i := range order {
		order[i] = (leader + i) % members
	}
	return cell, order
}

// closeNodes closes nodes concurrently, each one a given time after the previous one, and returns how
// long that took.
func closeNodes(cell *chubbytest.Cell, apart time.Duration, nodes ...int) time.Duration {
	began := time.Now()
	var closing sync.WaitGroup
	for _, i := range nodes {
		closing.Go(func() { cell.Stop(i) })
		time.Sleep(apart)
	}
	closing.Wait()
	return time.Since(began)
}

// freeze stalls a node until the test ends.
func freeze(t *testing.T, cell *chubbytest.Cell, node int) {
	cell.Stall(node)
	t.Cleanup(func() { cell.Resume(node) })
}

func wantKey(t *testing.T, n *chubby.Node) {
	t.Helper()
	if _, err := n.Get(within(t, 20*time.Second), "/key"); err != nil {
		t.Errorf("the cell has lost its key: %v", err)
	}
}

func wantAtMost(t *testing.T, what string, took, limit time.Duration) {
	t.Helper()
	if took > limit {
		t.Errorf("%s took %v, want at most %v", what, took, limit)
	}
}

// When three of six distant replicas without disks are closed, the cell removes them and keeps its keys.
func TestDistantReplicasLeaveWhenClosed(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for name, c := range map[string]struct {
		first     int
		roundTrip time.Duration
	}{
		"followers, before timeouts grow":       {1, 70 * time.Millisecond},
		"with the Raft leader, across an ocean": {0, 300 * time.Millisecond},
	} {
		runCase(t, name, func(t *testing.T) {
			cell, order := newOrderedCell(t, 6, c.roundTrip, withoutDisks)
			closeNodes(cell, 0, order[c.first:c.first+3]...)
			stays := cell.Node(order[5])
			wantKey(t, stays)
			if got := len(stays.Status().Members); got != 3 {
				t.Errorf("got %d members, want 3", got)
			}
		})
	}
}

// A Raft leader with a disk hands over before it closes, also if its followers are far away.
func TestDistantRaftLeaderHandsOverWhenClosed(t *testing.T) {
	writeload.IdleAndBusy(t, func(t *testing.T, load writeload.Load) {
		synctest.Test(t, func(t *testing.T) {
			cell, order := newOrderedCell(t, 3, 300*time.Millisecond)
			load.Start(t, cell)
			term := cell.Node(order[0]).Status().Term
			closeNodes(cell, 0, order[0])
			if got := max(cell.Node(order[1]).Status().Term, cell.Node(order[2]).Status().Term); got == term {
				t.Error("Close has returned, and no follower has begun a new term")
			}
		})
	})
}

// Voters without disks that close together leave a quorum behind, although another voter has just frozen.
func TestClosingVotersLeaveQuorumBesideFrozenVoter(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for members, frozenFor := range map[int]time.Duration{4: 100 * time.Millisecond, 5: 0} {
		runCase(t, fmt.Sprint(members, " replicas"), func(t *testing.T) {
			cell, order := newOrderedCell(t, members, time.Millisecond, withoutDisks)
			freeze(t, cell, order[1])
			time.Sleep(frozenFor)
			wantAtMost(t, "Close", closeNodes(cell, 0, order[2:]...), closeLimit)
			wantKey(t, cell.Node(order[0]))
		})
	}
}

// Close does not wait for a removal if all members are closed.
func TestClosingAllDistantMembersIsQuick(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, roundTrip := range []time.Duration{time.Millisecond, 300 * time.Millisecond} {
		for name, option := range map[string]func(*chubby.Options){"with disks": withDisks, "without disks": withoutDisks} {
			runCase(t, fmt.Sprint(name, " at ", roundTrip), func(t *testing.T) {
				cell, order := newOrderedCell(t, 3, roundTrip, option)
				wantAtMost(t, "Close", closeNodes(cell, 0, order...), time.Second+10*roundTrip)
			})
		}
	}
}

// Close does not wait long for members that have just died with their machines.
func TestClosingLastMemberIsQuick(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for name, last := range map[string]int{"Raft leader": 0, "follower": 1} {
		runCase(t, name, func(t *testing.T) {
			cell, order := newOrderedCell(t, 3, time.Millisecond, withoutDisks)
			cell.Partition([]int{order[last]})
			cell.Crash(order[2])
			cell.Crash(order[1-last])
			wantAtMost(t, "Close", closeNodes(cell, 0, order[last]), 2500*time.Millisecond+heirPoll)
		})
	}
}

// A frozen member does not count as one that stays, and closing members that pass the Raft leadership to
// each other do not extend their wait.
func TestClosingAllButFrozenMemberIsQuick(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for apart, limit := range map[time.Duration]time.Duration{0: 3*time.Second + heirPoll, 50 * time.Millisecond: closeLimit} {
		runCase(t, fmt.Sprint(apart, " apart"), func(t *testing.T) {
			cell, order := newOrderedCell(t, 3, time.Millisecond, withoutDisks)
			freeze(t, cell, order[2])
			time.Sleep(2 * time.Second)
			wantAtMost(t, "Close", closeNodes(cell, apart, order[:2]...), limit)
		})
	}
}

// The wait for a removal that cannot succeed does not grow with HeartbeatTimeout.
func TestClosingWithoutQuorumIsQuickWithLongTimeouts(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell, order := newOrderedCell(t, 5, time.Millisecond, withoutDisks, withHeartbeat(2*time.Second),
			func(o *chubby.Options) { o.SessionLease = 40 * time.Second })
		for _, i := range order[2:] {
			cell.Crash(i)
		}
		wantAtMost(t, "Close", closeNodes(cell, 0, order[1]), closeLimit)
	})
}

// A member with a disk no longer counts as leaving once it has restarted among replicas without disks.
func TestRestartedMemberNoLongerCountsAsLeaving(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	restart := func(t *testing.T) (cell *chubbytest.Cell, replicas []int, restarted *chubby.Node) {
		cell, order := newOrderedCell(t, 3, time.Millisecond, withoutDisks)
		dir := t.TempDir()
		withDisk := cell.Add(func(o *chubby.Options) { o.Dir = dir })
		must(t, cell.Node(withDisk).WaitReady(within(t, time.Minute)))
		cell.Stop(order[2])
		cell.Restart(withDisk)
		must(t, cell.Node(withDisk).WaitReady(within(t, time.Minute)))
		time.Sleep(6 * time.Second)
		return cell, order[:2], cell.Node(withDisk)
	}
	runCase(t, "a new replica is soon ready", func(t *testing.T) {
		cell, _, _ := restart(t)
		must(t, cell.Node(cell.Add()).WaitReady(within(t, 5*time.Second)))
	})
	runCase(t, "the member keeps the cell when the replicas close", func(t *testing.T) {
		cell, replicas, restarted := restart(t)
		closeNodes(cell, 0, replicas...)
		wantKey(t, restarted)
	})
}

// When one of three voters without disks has died and the other two are closed, a new replica that gets
// its vote during their Close keeps the cell and its keys.
func TestSuccessorThatIsPromotedDuringCloseKeepsCell(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		inZones := func(o *chubby.Options) { o.Zone = fmt.Sprint("zone", o.ID[1]%3) }
		cell, order := newOrderedCell(t, 3, time.Millisecond, withoutDisks, inZones)
		successor := cell.Add()
		defer cell.Crash(successor)
		time.Sleep(2 * time.Second) // The new replica joins, and its trial has not ended yet.

		cell.Partition([]int{order[1]})
		cell.Crash(order[1])
		time.Sleep(1500 * time.Millisecond)
		closeNodes(cell, 0, order[0], order[2])
		wantKey(t, cell.Node(successor))
	})
}
