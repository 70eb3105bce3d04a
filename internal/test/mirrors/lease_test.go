package mirrors

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// The tests in this file are about the lease of replicas without Join. Two groups share only their store, so
// each is cut off from the other.

// holder is a lock, and the moment at which its first context has ended.
type holder struct {
	*chubby.Lock
	stopped chan time.Time
}

func (g group) hold(i int, lease, delay time.Duration) holder {
	g.t.Helper()
	return g.holdIn(g.Node(i).Client, lease, delay)
}

func (g group) holdIn(c *chubby.Client, lease, delay time.Duration) holder {
	g.t.Helper()
	s, err := c.NewSession(g.within(10*time.Second), chubby.SessionOptions{Lease: lease})
	if err != nil {
		g.t.Fatal(err)
	}
	h := holder{stopped: make(chan time.Time, 1)}
	if h.Lock, err = s.Lock(g.within(10*time.Second), "/lock", chubby.LockDelay(delay)); err != nil {
		g.t.Fatal(err)
	}
	context.AfterFunc(h.Context(), func() { h.stopped <- time.Now() })
	return h
}

// wantLockAfter takes the lock, and fails unless its former holder has stopped at least delay before.
func (g group) wantLockAfter(former holder, delay, limit time.Duration) {
	g.t.Helper()
	next, err := g.Node(0).Lock(g.within(limit), "/lock")
	if err != nil {
		g.t.Fatal(err)
	}
	if former.Context().Err() == nil {
		g.t.Fatal("the lock has two holders")
	}
	if gap := time.Since(<-former.stopped); gap < delay {
		g.t.Fatalf("the next holder began %v after the former one stopped, want %v", gap, delay)
	}
	if next.Sequencer().Compare(former.Sequencer()) <= 0 {
		g.t.Fatal("the fencing token has not grown")
	}
}

// refuseSaves lets only the head through, so that the mirror never hears of what follows.
func refuseSaves(links ...*memmirror.Link) {
	for _, l := range links {
		l.OnSwap(func(name string, _ int, write func() error) error {
			if name != "head" {
				return errors.New("refused")
			}
			return write()
		})
	}
}

// A cell is cut off from the store and from its replacement. Its holder stops first, whatever its lease, and
// the lock-delay passes, although the mirror never hears of the lock. The cell gives up when it reaches the store.
func TestCutOffCellStopsBeforeItsReplacementBegins(t *testing.T) {
	for _, tt := range []struct {
		size                int
		lease, delay, limit time.Duration
	}{{1, 0, 0, 22}, {1, 90, 0, 105}, {2, 0, 60, 86}, {3, 0, 0, 63}} {
		inBubble(t, fmt.Sprint(tt), func(t *testing.T) {
			old := startWithoutJoin(t, new(memmirror.Store), tt.size).fill()
			refuseSaves(old.links...)
			first := old.hold(0, tt.lease*time.Second, tt.delay*time.Second)
			old.cutStore(true)
			next := startWithoutJoin(t, old.store, 1)
			next.wantLockAfter(first, tt.delay*time.Second, tt.limit*time.Second)
			next.want("1", time.Second)
			old.cutStore(false)
			old.wantOutside()
		})
	}
}

// A cell that has been replaced serves neither a read nor a write, on any member, and says why.
func TestCutOffCellServesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := startWithoutJoin(t, new(memmirror.Store), 2, lagging).fill() // Both vote, and no write waits for its save.
		old.cutStore(true)
		time.Sleep(7 * time.Second) // The sessions are still alive, so only the horizon refuses.
		for _, n := range old.Nodes() {
			if _, err := n.Set(old.within(time.Second), "/k", []byte("lost")); err == nil {
				t.Error("a write has succeeded beyond the horizon")
			}
		}
		startWithoutJoin(t, old.store, 1).set("2")
		for _, n := range old.Nodes() {
			if e, err := n.Get(old.within(3*time.Second), "/k"); !errors.Is(err, chubby.ErrNoQuorum) || !strings.Contains(err.Error(), "store") {
				t.Errorf("got %q, %v", e.Data, err)
			}
		}
	})
}

// A new Raft leader keeps the head's Wait long enough for the leases that an earlier leader has granted.
func TestNewLeaderCoversEarlierLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := startWithoutJoin(t, new(memmirror.Store), 3, func(o *chubby.Options) { o.GracePeriod = 6 * time.Second }).fill()
		refuseSaves(old.links...)
		leader := old.Index(old.Leader())
		first := old.hold((leader+1)%3, time.Minute, 0)
		old.Stop(leader)
		time.Sleep(90 * time.Second)
		old.cutStore(true)
		startWithoutJoin(t, old.store, 1).wantLockAfter(first, 0, 2*time.Minute)
	})
}

// A renewal whose response comes late counts from before the write, and one that is refused does not count.
func TestHorizonCountsFromBeforeSuccessfulWrite(t *testing.T) {
	for _, fault := range []string{"late response", "read-only"} {
		inBubble(t, fault, func(t *testing.T) {
			old := startWithoutJoin(t, new(memmirror.Store), 1).fill()
			first, link := old.hold(0, 0, 0), old.links[0]
			next := startWithoutJoin(t, old.store, 1)
			link.ReadOnly.Store(true)
			if fault == "late response" {
				time.Sleep(3 * time.Second) // After an error, the replica waits longer for a response.
				link.OnSwap(func(_ string, _ int, write func() error) error {
					err := write()
					link.Down.Store(true)
					time.Sleep(9 * time.Second)
					return err
				})
				link.ReadOnly.Store(false)
			}
			next.wantLockAfter(first, 0, 30*time.Second)
		})
	}
}

// A cell pauses for a store that is down for long, says so, and continues. A waiting replica does not count the outage.
func TestOutageOfStorePausesCellWithoutJoin(t *testing.T) {
	cases := []struct {
		size             int
		outage           time.Duration
		stops, keepsLock bool
	}{{1, 4, false, true}, {1, 30, true, true}, {3, 40, false, true}, {2, 48, true, true}, {2, 120, true, false}, {3, 84, true, true}}
	if !slow.Enabled() {
		cases = cases[:3]
	}
	for _, tt := range cases {
		inBubble(t, fmt.Sprint(tt), func(t *testing.T) {
			g := startWithoutJoin(t, new(memmirror.Store), tt.size).fill()
			h, epoch := g.hold(0, 0, 0), g.Node(0).Status().Epoch
			waiting := startWithoutJoin(t, g.store, 1)
			time.Sleep(10 * time.Second)
			g.cutStore(true)
			waiting.cutStore(true)
			time.Sleep(tt.outage * time.Second)
			if waits := g.Node(tt.size - 1).Status().Waits; tt.stops && !strings.Contains(waits, "mirror's store") {
				t.Errorf("the status gives the reason %q", waits)
			}
			waiting.cutStore(false)
			time.Sleep(6 * time.Second * time.Duration(len(h.stopped))) // The store returns to a paused cell last.
			g.cutStore(false)
			g.set("2")
			waiting.wantOutside()
			if stops, keeps := len(h.stopped) > 0, h.Context().Err() == nil; stops != tt.stops || keeps != tt.keepsLock {
				t.Errorf("the holder has stopped: %v; it has the lock: %v", stops, keeps)
			}
			if g.Node(0).Status().Epoch != epoch {
				t.Error("the cell has been replaced")
			}
		})
	}
}

// Members tell each other their horizon. So an election needs no store, and the Raft leader need not reach it.
func TestMembersShareHorizon(t *testing.T) {
	inBubble(t, "election", func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 3).fill()
		g.cutStore(true)
		time.Sleep(20 * time.Second)
		leader := g.Index(g.Leader())
		g.Crash(leader)
		if _, err := g.Node((leader+1)%3).Lock(g.within(5*time.Second), "/lock"); err != nil {
			t.Fatal(err)
		}
	})
	inBubble(t, "only the leader misses the store", func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 2).fill()
		leader := g.Index(g.Leader())
		h := g.hold(leader, 0, 0)
		g.links[leader].Down.Store(true)
		time.Sleep(time.Minute)
		_, err := g.Node(leader).NewSession(g.within(10*time.Second), chubby.SessionOptions{Lease: 5 * time.Minute})
		if len(h.stopped) > 0 || err != nil {
			t.Fatalf("the holder has stopped: %v; a long lease: %v", len(h.stopped) > 0, err)
		}
	})
}

// A cell is cut off from the store and from its replacement. One follower is paused with its clock meanwhile, as a
// virtual machine is. Its horizon is then too late, but does not prolong the lease of the Raft leader.
func TestFrozenFollowerMovesNoHorizon(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		old := startWithoutJoin(t, new(memmirror.Store), 3).fill()
		leader := old.Index(old.Leader())
		first := old.hold(leader, 0, 0)
		old.cutStore(true)
		next := startWithoutJoin(t, old.store, 1)
		old.Pause((leader + 1) % 3)
		time.Sleep(18 * time.Second) // After 20 s, the leader would remove the follower.
		old.Resume((leader + 1) % 3)
		next.wantLockAfter(first, 0, 2*time.Minute)
	})
}

// Only the head is deleted, as the manual advises after a lost secret. The saved state still has the lock of a remote
// client with a long lease. The next cell outwaits that lease.
func TestDeletedHeadForgetsNoSavedLease(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, end := range []string{"close", "crash"} {
		inBubble(t, end, func(t *testing.T) {
			old := startWithoutJoin(t, new(memmirror.Store), 1).fill()
			first := old.holdIn(old.dialMirror(), 150*time.Second, 0)
			time.Sleep(3 * time.Second) // A long lease causes a save.
			if end == "close" {
				old.Stop(0)
			}
			old.Crash(0)
			deleteHead(old.store)
			startWithoutJoin(t, old.store, 1).wantLockAfter(first, 0, 4*time.Minute)
		})
	}
}

// Neither a usual lease beside a deleted head, nor a long lease that Wait has covered, is outwaited twice.
func TestLeaseIsOutwaitedOnce(t *testing.T) {
	for _, tt := range []struct {
		deletesHead  bool
		lease, limit time.Duration
	}{{true, 0, 75}, {false, 60, 76}} {
		inBubble(t, tt.deletesHead, func(t *testing.T) {
			old := startWithoutJoin(t, new(memmirror.Store), 1).fill()
			first := old.holdIn(old.dialMirror(), tt.lease*time.Second, 0)
			old.set("2") // The save has the lock.
			if old.Crash(0); tt.deletesHead {
				deleteHead(old.store)
			}
			startWithoutJoin(t, old.store, 1).wantLockAfter(first, 0, tt.limit*time.Second)
		})
	}
}

// Processes that each live for 5 s add their waits up.
func TestShortLivedProcessesOutwaitLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 1).fill()
		for start := 1; start <= 6; start++ {
			g.Crash(0)
			time.Sleep(time.Second)
			g.Restart(0)
			if e, _ := g.Node(0).Get(g.within(5*time.Second), "/k"); string(e.Data) == "1" {
				return
			}
		}
		t.Fatal("no process has served")
	})
}

// The wait after a crash shrinks again when the session with a long lease has ended.
func TestWaitShrinksAfterLongLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 1).fill()
		s, err := g.Node(0).NewSession(g.within(time.Second), chubby.SessionOptions{Lease: time.Minute})
		if err != nil || s.Close(g.within(time.Second)) != nil {
			t.Fatal(err)
		}
		time.Sleep(80 * time.Second)
		g.Crash(0)
		g.Restart(0)
		g.want("1", 22*time.Second)
	})
}

// The values vanish under a running cell, at any moment between two renewals. A new replica starts no second cell.
func TestEmptyMirrorIsWatchedFirst(t *testing.T) {
	for phase := range 3 {
		inBubble(t, phase, func(t *testing.T) {
			old := startWithoutJoin(t, new(memmirror.Store), 1).fill()
			time.Sleep(time.Duration(phase) * time.Second)
			old.store.Restore(nil)
			startWithoutJoin(t, old.store, 1).wantOutside()
			old.set("2")
		})
	}
}

// The store goes back to the closed head of an earlier cell. A replica that has seen the later cell outwaits it.
func TestHeadOfEarlierCellIsNotFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 1).fill()
		g.Stop(0)
		dump := g.store.Values()
		g.Restart(0)
		first, next := g.hold(0, 0, 0), startWithoutJoin(t, g.store, 1)
		time.Sleep(5 * time.Second)
		g.cutStore(true)
		g.store.Restore(dump)
		next.wantLockAfter(first, 0, 65*time.Second)
	})
}

// The dump of another line replaces the values under a running cell, which can then renew no head. The dump's
// lease is shorter than the holder's, or closed. A replica that cannot reach the cell still outwaits that holder.
func TestDumpOfAnotherLineOverlapsNoHolder(t *testing.T) {
	for _, isClosed := range []bool{false, true} {
		inBubble(t, isClosed, func(t *testing.T) {
			other := startWithoutJoin(t, new(memmirror.Store), 1).fill()
			if isClosed {
				other.Stop(0)
			}
			g := startWithoutJoin(t, new(memmirror.Store), 1).fill()
			first := g.hold(0, time.Minute, 0)
			g.store.Restore(other.store.Values())
			time.Sleep(3100 * time.Millisecond) // until the cell has read the head
			startWithoutJoin(t, g.store, 1).wantLockAfter(first, 0, 90*time.Second)
		})
	}
}

// A remote client's cache has ended before the next cell can write.
func TestClosedHeadOutwaitsCaches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 1).fill()
		client := g.dialMirror(func(o *chubby.DialOptions) { o.CacheBytes = 1 << 20 })
		for range 3 {
			if _, err := client.Get(g.within(time.Second), "/k"); err != nil {
				t.Fatal(err)
			}
		}
		g.CutClients(0)
		g.Restart(0)
		g.set("2")
		if e, err := client.Get(g.within(10*time.Millisecond), "/k"); err == nil && string(e.Data) != "2" {
			t.Fatalf("the client reads %q after the next write has returned", e.Data)
		}
	})
}

// A cell with Join runs without its store, so a replica without Join never takes its head. The advice works.
func TestReplicaWithoutJoinLeavesCellWithJoinAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := newLink()
		old := startReplicas(t, 1, using(link))
		old.set("1")
		time.Sleep(5 * time.Second)
		link.Down.Store(true)
		next := startWithoutJoin(t, link.Store, 1)
		next.wantWait("Join and Expect back")
		next.Stop(0)
		old.Crash(0)
		startReplicas(t, 1, using(link.Store.NewLink())).want("1", 10*time.Second)
	})
}

// While one member has Join, it may come to lead, so the head is no lease.
func TestOneMemberWithJoinEndsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := startWithoutJoin(t, new(memmirror.Store), 1).fill()
		old.Add(func(o *chubby.Options) { o.Mirror, o.Expect = nil, 2 })
		time.Sleep(15 * time.Second)
		old.cutStore(true)
		next := startWithoutJoin(t, old.store, 1)
		next.wantWait("has a replica with Join")
	})
}
