package mirrors

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// The tests in this file are about the time that a cell without Join is down after its voters were killed.

const quickTakeover = 2 * time.Second

// When all voters have provably exited, or all but one, the lock moves within two seconds, and the log blames nothing.
func TestTakeoverAfterKill(t *testing.T) {
	for i, tt := range []struct {
		name     string
		size     int
		victims  []int // 0 is the Raft leader
		restarts bool
	}{
		{"the only replica restarts in place", 1, []int{0}, true},
		{"the Raft leader of two", 2, []int{0}, false},
		{"the follower of two", 2, []int{1}, false},
		{"two of three, with the Raft leader", 3, []int{0, 1}, false},
		{"three restart in place", 3, []int{0, 1, 2}, true},
		{"one of two restarts in place", 2, []int{0}, true},
		{"both followers of three", 3, []int{1, 2}, false},
		{"two restart in place", 2, []int{0, 1}, true},
		{"five restart in place", 5, []int{0, 1, 2, 3, 4}, true},
	} {
		if i > 4 && !slow.Enabled() {
			break
		}
		inBubble(t, tt.name, func(t *testing.T) {
			p := startProving(t, tt.size)
			victims := p.fromLeader(tt.victims...)
			p.holdPolitely(victims[0])
			if p.kill(victims...); tt.restarts {
				p.restart(victims...)
			}
			p.wantTakeover(0, quickTakeover)
			p.want("1", 10*time.Second)
			p.wantBlame("")
		})
	}
}

// A peer that crashes again and again costs the same each time, although the survivor rejoins each time.
func TestRepeatedKillsDelayNoTakeover(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 2)
		for range 8 {
			p.check(p.Node(0).TransferLeadership(p.within(time.Minute), "n1")) // A Raft leader would only remove its peer.
			time.Sleep(time.Second)
			p.kill(1)
			ctx := p.within(quickTakeover)
			for errorOf(p.Node(0).Set(ctx, "/k", nil)) != nil {
				p.check(ctx.Err())
				time.Sleep(10 * time.Millisecond)
			}
			p.restart(1)
			time.Sleep(20 * time.Second)
		}
	})
}

// The Raft leader has a lifeline to a new voter at once, so that this voter can prove its exit.
func TestTakeoverJustAfterVote(t *testing.T) {
	for _, after := range []time.Duration{30 * time.Millisecond, 300 * time.Millisecond} {
		inBubble(t, fmt.Sprint(after), func(t *testing.T) {
			p := startProving(t, 1)
			p.check(p.Node(p.Add()).WaitReady(p.within(time.Minute)))
			for len(p.roll().Voters) < 2 {
				time.Sleep(time.Millisecond)
			}
			time.Sleep(after)
			p.kill(0)
			p.wantTakeover(0, quickTakeover)
		})
	}
}

// A program may crash soon after it has begun to lead.
func TestTakeoverJustAfterTakeover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 1)
		for range 10 {
			p.kill(0)
			p.restart(0)
			p.wantTakeover(0, quickTakeover)
			time.Sleep(100 * time.Millisecond) // for the cell's first save
		}
	})
}

// The last voter has a lock, and releases it when its context ends.
func TestTakeoverAfterSurvivorUnlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 2)
		h := p.holdPolitely(1)
		p.kill(0)
		select {
		case <-h.Context().Done():
		case <-time.After(time.Second):
			t.Fatal("the survivor has not given up")
		}
		p.wantTakeover(0, time.Second)
	})
}

// A remote client that has come and gone, like the command "chubby set", costs the takeover nothing.
func TestClosedRemoteClientDelaysNoTakeover(t *testing.T) {
	for _, size := range []int{1, 2} {
		inBubble(t, size, func(t *testing.T) {
			p := startProving(t, size)
			for range 3 {
				c := p.Dial()
				p.check(errorOf(c.Set(p.within(time.Second), "/k", []byte("1"))))
				p.check(c.Close())
			}
			time.Sleep(50 * time.Millisecond)
			p.kill(0)
			p.restart(0)
			p.wantTakeover(0, quickTakeover)
		})
	}
}

// Remote clients that keep coming and going cause few writes of the head.
func TestShortSessionsWriteHeadSeldom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 1)
		c := p.Dial()
		for i := range 200 {
			if i == 100 {
				p.store.TakeTraffic()
			}
			p.passSession(c)
		}
		if got := p.store.TakeTraffic()["head"].Writes; got > 10 {
			t.Errorf("100 sessions in 5 s have caused %d writes of the head", got)
		}
	})
}

// Each short session changes the head twice in a moment. A new replica still sees a renewal, and joins.
func TestShortSessionsHideNoRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 1)
		c := p.Dial()
		for range 60 {
			p.passSession(c)
		}
		for next, began := p.Node(p.Add()), time.Now(); next.Status().CellID == ""; p.passSession(c) {
			if time.Since(began) > 5*time.Second {
				t.Fatal(next.Status().Waits)
			}
		}
	})
}

// One log line of the next cell names the cause of a slow takeover, which takes no longer than that cause demands.
func TestSlowTakeoverIsExplained(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const s = time.Second
	for _, tt := range []struct {
		cause       string
		size        int
		least, most time.Duration
		fault       func(proving)
	}{
		{"no proof shows the exit of n0", 1, 15 * s, 22 * s, func(p proving) { p.Crash(0) }},
		{"a remote client or a replica without a vote had a session with a lease of 5s", 1, 5 * s, 7 * s, func(p proving) { p.holdIn(p.Dial(), 5*s, 0) }},
		{"a remote client or a replica without a vote had a session with a lease of 12s", 2, 12 * s, 28 * s, func(p proving) { p.holdIn(p.Dial(), 12*s, 0) }},
		{"a lock had a lock-delay of 3s", 1, 3 * s, 8 * s, func(p proving) { p.hold(0, 0, 3*s) }},
		{"the survivor n1 has kept a lock after its context ended", 2, 12 * s, 28 * s, func(p proving) { p.hold(1, 0, 0) }},
	} {
		inBubble(t, tt.cause, func(t *testing.T) {
			p := startProving(t, tt.size)
			tt.fault(p)
			time.Sleep(100 * time.Millisecond)
			p.kill(0)
			p.restart(0)
			p.wantTakeover(tt.least, tt.most)
			p.wantBlame(tt.cause)
		})
	}
}

// markless is a network on whose machines no mark can be made, as without /dev/shm.
type markless struct{ chubby.Network }

// The only replica says whether its next process could prove its exit.
func TestCrashStatusOfOnlyReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if s := startProving(t, 1).Node(0).CrashStatus(); !s.Covered || s.Trouble != "" {
			t.Errorf("with a mark: %+v", s)
		}
		n, err := chubby.Open(chubby.Options{
			ID: "a", Listen: "a:1", Insecure: true, Mirror: newLink(), ReleaseOnCrash: true, Network: markless{memnet.New().Host("a")},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		if s := n.CrashStatus(); s.Covered || !strings.Contains(s.Trouble, "/dev/shm") {
			t.Errorf("without a mark: %+v", s)
		}
	})
}

// A survivor that could not end the wait keeps its cell, and with it FastGet.
func TestSurvivorGivesUpOnlyForGain(t *testing.T) {
	for name, fault := range map[string]func(proving){
		"a remote session":  func(p proving) { p.holdIn(p.Dial(), 0, 0) },
		"a read-only store": func(p proving) { p.refuseWrites(true) },
	} {
		inBubble(t, name, func(t *testing.T) {
			p := startProving(t, 2)
			fault(p)
			time.Sleep(time.Second)
			p.kill(p.fromLeader(0)...)
			time.Sleep(10 * time.Second)
			p.check(errorOf(p.Nodes()[0].FastGet(p.within(time.Millisecond), "/k")))
		})
	}
}

// A cell that keeps its quorum keeps its locks.
func TestProvedExitOfMinorityEndsNoCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 3)
		order := p.fromLeader(0, 1)
		h := p.hold(order[1], 0, 0)
		p.kill(order[0])
		p.restart(order[0])
		if time.Sleep(20 * time.Second); h.Context().Err() != nil {
			t.Error("the lock is lost")
		}
	})
}

// A new roll needs no store, so neither does a first remote session or lock-delay.
func TestPromisesWaitForNoRoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 3)
		c := p.Dial()
		p.cutStore(true)
		time.Sleep(time.Second)
		p.check(errorOf(c.Lock(p.within(time.Second), "/lock", chubby.LockDelay(5*time.Second))))
	})
}

// The tests below are about exclusion.

// All voters that the head knows are killed. The head lacks a holder, because the store was read-only or has gone back.
func TestStaleRollEndsNoCell(t *testing.T) {
	for name, prepare := range map[string]func(proving) (until time.Time){
		"a new voter": func(p proving) time.Time {
			next := p.Add()
			for p.Node(next).Status().CellID == "" {
				time.Sleep(time.Millisecond)
			}
			p.refuseWrites(true)
			p.check(p.Node(next).WaitReady(p.within(4 * time.Second)))
			h := p.hold(next, 0, 0)
			p.Partition([]int{0})
			return time.Now().Add(h.Remaining())
		},
		"a remote client": func(p proving) time.Time {
			c := p.Dial()
			p.refuseWrites(true)
			h := p.holdIn(c, 0, 0)
			return time.Now().Add(h.Remaining())
		},
		"a lock-delay": func(p proving) time.Time {
			p.refuseWrites(true)
			p.hold(0, 0, 1500*time.Millisecond)
			return time.Now().Add(1500 * time.Millisecond)
		},
		"a store that goes back": func(p proving) time.Time {
			old := p.store.Values()
			h := p.holdIn(p.Dial(), 0, 0)
			time.Sleep(time.Second)
			p.refuseWrites(true)
			time.Sleep(time.Second)
			p.store.Restore(old)
			return time.Now().Add(h.Remaining())
		},
	} {
		inBubble(t, name, func(t *testing.T) {
			p := startProving(t, 1)
			until := prepare(p)
			p.kill(0)
			p.links[0].ReadOnly.Store(false)
			p.restartApart(0)
			p.wantTakeover(time.Until(until), time.Minute)
		})
	}
}

// A Raft leader gives a vote, and hands over before its next count of the roll. Short sessions have put that count off.
func TestRollWithoutLastVoteEndsNoCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 1)
		c, next := p.Dial(), p.Node(p.Add())
		for next.Status().CellID == "" {
			p.passSession(c)
		}
		for range 60 { // Meanwhile the newcomer also learns the horizon, without which it could not lead.
			p.passSession(c)
		}
		for strings.Contains(p.store.Values()["head"], "Owed") {
			time.Sleep(time.Millisecond)
		}
		p.refuseWrites(true)
		p.check(next.WaitReady(p.within(1500 * time.Millisecond))) // This ends its trial.
		p.check(next.TransferLeadership(p.within(time.Second), "n1"))
		h := p.hold(1, 0, 0)
		p.Partition([]int{0})
		p.kill(0)
		p.links[0].ReadOnly.Store(false)
		p.restartApart(0)
		p.wantExclusive(h)
	})
}

// The survivor's proof is a lifeline, and the roll lacks a remote client's session.
func TestLifelineHasLastStamp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 2)
		c, order := p.Dial(), p.fromLeader(0, 1)
		p.refuseWrites(true)
		h := p.holdIn(c, 0, 0)
		p.kill(order[0])
		p.CutClients(order[1])
		p.refuseWrites(false)
		p.wantExclusive(h)
	})
}

// A new Raft leader that cannot write the head grants a remote client's lock.
func TestRollOfEarlierTermEndsNoCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 3)
		c, order := p.Dial(), p.fromLeader(0, 1, 2)
		p.refuseWrites(true)
		p.kill(order[0])
		h := p.holdIn(c, 0, 0)
		p.kill(order[1:]...)
		p.refuseWrites(false)
		p.restartApart(order...)
		p.wantExclusive(h)
	})
}

// A new Raft leader's roll has the sessions that earlier leaders have opened, although the mirror lacks their locks.
func TestRollOfNewLeaderHasEarlierSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 3)
		h, order := p.holdIn(p.Dial(), 0, 0), p.fromLeader(0, 1, 2)
		p.kill(order[0])
		time.Sleep(3 * time.Second)
		p.kill(order[1:]...)
		p.restartApart(order...)
		p.wantExclusive(h)
	})
}

// A voter may still hold its lock, because it is cut off, has lost its power, or has no ReleaseOnCrash.
func TestNoTakeoverWithoutProof(t *testing.T) {
	for name, tt := range map[string]struct {
		without string
		end     func(proving)
	}{
		"cut off":     {"", func(p proving) { p.Partition([]int{0}) }},
		"a power cut": {"", func(p proving) { p.Crash(1); p.Restart(1) }},
		"no option":   {"n1", func(p proving) { p.Kill(1); p.Restart(1) }},
	} {
		inBubble(t, name, func(t *testing.T) {
			p := startProving(t, 2, withoutRelease(tt.without))
			left := p.hold(1, 0, 0).Remaining()
			tt.end(p)
			p.kill(0)
			p.restartApart(0)
			p.wantTakeover(left, time.Minute)
		})
	}
}

// The survivor works for as long as Remaining has allowed, and never looks at the context.
func TestTakeoverWaitsForSurvivorsWork(t *testing.T) {
	for _, work := range []time.Duration{3 * time.Second, 7 * time.Second} {
		inBubble(t, work, func(t *testing.T) {
			p := startProving(t, 2)
			l, err := p.Node(1).Lock(p.within(time.Second), "/lock")
			if p.check(err); l.Remaining() < work {
				t.Fatal(l.Remaining())
			}
			defer time.AfterFunc(work, func() { _ = l.Unlock(t.Context()) }).Stop()
			p.kill(0)
			p.wantTakeover(work, time.Minute)
		})
	}
}

// A holder loses its vote while it is cut off, and then all voters are killed.
func TestTakeoverWaitsForFormerVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 3)
		order := p.fromLeader(0, 1, 2)
		h := p.hold(order[2], 30*time.Second, 0)
		p.Partition(order[2:])
		p.check(p.Node(order[0]).RemoveMember(p.within(10*time.Second), fmt.Sprint("n", order[2])))
		p.links[order[2]].Down.Store(true)
		time.Sleep(time.Second)
		p.kill(order[:2]...)
		p.restartApart(order[:2]...)
		p.wantExclusive(h)
	})
}

// The next cell has no ReleaseOnCrash, and so writes no roll. The struck roll of its predecessor must not end it.
func TestClaimDropsRoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isNext atomic.Bool
		p := startProving(t, 1, func(o *chubby.Options) { o.ReleaseOnCrash = !isNext.Load() })
		p.kill(0)
		isNext.Store(true)
		p.restart(0)
		p.want("1", quickTakeover)
		h := p.hold(0, 0, 0)
		p.cutStore(true)
		startWithoutJoin(t, p.store, 1).wantLockAfter(h, 0, time.Minute)
	})
}

// A remote client's cache does not outlive a write of the next cell.
func TestTakeoverOutwaitsRemoteCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 1)
		c := p.DialWith(func(o *chubby.DialOptions) { o.CacheBytes = 1 << 20 })
		for range 20 {
			p.check(errorOf(c.Get(p.within(time.Second), "/k")))
			time.Sleep(10 * time.Millisecond)
		}
		p.kill(0)
		p.restartApart(0)
		p.set("2")
		if e, err := c.Get(p.within(time.Second), "/k"); err == nil && string(e.Data) != "2" {
			t.Errorf("the cache still has %q", e.Data)
		}
	})
}

// The tests below are about confirmed writes.

// A saver that is on no roll outlives all voters, and its save lands after the next cell has loaded the keys. The store
// has refused that bootstrap's touch, and the saver has renewed the head less than 5 s ago. It must not show the write.
func TestSaverOffRollReleasesNothingAfterTakeover(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	lead := func(p proving) {
		p.check(p.Node(1).TransferLeadership(p.within(5*time.Second), "n0"))
		time.Sleep(7 * time.Second) // The head gets a roll.
		p.check(p.Node(1).TransferLeadership(p.within(5*time.Second), "n2"))
	}
	for name, tt := range map[string]struct {
		size, saver int
		voters      []int
		option      func(*chubby.Options)
		choose      func(proving) // makes the saver save
	}{
		"a deposed leader":                        {3, 2, []int{0, 1}, withoutRelease(), lead},
		"a deposed leader without ReleaseOnCrash": {3, 2, []int{0, 1}, withoutRelease("n2"), lead},
		"a nonvoter": {1, 1, []int{0}, withoutRelease(), func(p proving) {
			for next := p.Node(p.Add()); next.Status().CellID == ""; {
				time.Sleep(10 * time.Millisecond)
			}
			p.links[0].Down.Store(true)
			p.store.Edit(func(v memmirror.Values) { // The nonvoter stands in at once, while it is on trial.
				v["head"] = strings.Replace(v["head"], `"running"`, `"doubted"`, 1)
			})
		}},
	} {
		inBubble(t, name, func(t *testing.T) {
			p := startProving(t, tt.size, tt.option)
			tt.choose(p)
			saver, writer, link := p.Node(tt.saver), p.Node(tt.voters[0]), p.links[tt.saver]
			for old, head := p.store.Values()["head"], ""; head == old || !strings.Contains(head, fmt.Sprintf(`"By":"n%d"`, tt.saver)); {
				time.Sleep(time.Millisecond)
				head = p.store.Values()["head"]
			}
			lands := p.within(4 * time.Second)
			for _, value := range [][]byte{noise(100), noise(200), []byte("1")} { // Then a save needs no read.
				p.check(errorOf(writer.Set(p.within(2*time.Second), "/k", value)))
			}
			refuseSaves(p.links...)
			link.OnSwap(func(_ string, _ int, write func() error) error {
				link.Down.Store(true)
				<-lands.Done()
				return write()
			})
			p.setUnsaved(writer.Client, "/k", "2")
			if p.Partition(tt.voters); tt.size > 1 {
				time.Sleep(time.Second)
				p.check(writer.RemoveMember(p.within(time.Second), "n2"))
				time.Sleep(300 * time.Millisecond)
			} else if role := saver.Status().Role; role != chubby.RoleNonvoter {
				t.Fatalf("the saver is a %v", role)
			}
			p.kill(tt.voters...)
			p.links[tt.voters[0]].Down.Store(false)
			p.restartApart(tt.voters...)
			var hasBegun atomic.Bool
			each(len(tt.voters), func(i int) {
				if e, _ := p.Node(tt.voters[i]).Get(lands, "/k"); string(e.Data) == "1" {
					hasBegun.Store(true)
				}
			})
			if <-lands.Done(); !hasBegun.Load() {
				t.Fatal("no cell has begun without the write")
			}
			time.Sleep(500 * time.Millisecond)
			if e, err := saver.FastGet(p.within(time.Second), "/k"); string(e.Data) != "1" {
				t.Errorf("the saver shows %q, %v; but the next cell has 1", e.Data, err)
			}
		})
	}
}

// A Raft leader without ReleaseOnCrash trusts its renewal for 5 s, also when it is deposed. So its successor lets no
// proof end the head in that time.
func TestFirstRollOutwaitsEarlierRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProving(t, 1, withoutRelease("n0"))
		p.check(p.Node(p.Add()).WaitReady(p.within(time.Minute)))
		p.check(p.Node(0).TransferLeadership(p.within(5*time.Second), "n1"))
		for _, want := range []bool{false, true} {
			time.Sleep(4 * time.Second)
			if head := p.store.Values()["head"]; strings.Contains(head, `"Roll"`) != want {
				t.Errorf("got the head %s, want a roll: %t", head, want)
			}
		}
	})
}

// Replicas write as fast as they can while voters are killed, and the store refuses every touch of a bootstrap.
// The next cell has the last confirmed value.
func TestQuickTakeoverLosesNoConfirmedWrite(t *testing.T) {
	for _, victims := range [][]int{{0}, {1}, {0, 1}} {
		inBubble(t, victims, func(t *testing.T) {
			p := startProving(t, 2)
			victims := p.fromLeader(victims...)
			var confirmed atomic.Int64
			writer := p.Node(victims[0])
			stop := p.spawn(func(ctx context.Context) {
				for errorOf(writer.Set(ctx, "/count", fmt.Append(nil, confirmed.Load()+1))) == nil {
					confirmed.Add(1)
				}
			})
			time.Sleep(200 * time.Millisecond)
			p.kill(victims...)
			stop()
			refuseSaves(p.links...)
			p.restart(victims...)
			p.awaitLock()
			p.allowSaves()
			e, err := p.Node(0).Get(p.within(10*time.Second), "/count")
			if got, _ := strconv.Atoi(string(e.Data)); err != nil || got == 0 || int64(got) < confirmed.Load() {
				t.Errorf("got %d, %v; but %d was confirmed", got, err, confirmed.Load())
			}
		})
	}
}
