package mirrors

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// The tests in this file are about the second replica of a cell without Join.

func (g group) wantVoters(want int) {
	g.t.Helper()
	got := 0
	for _, m := range g.Leader().Status().Members {
		if m.Voter {
			got++
		}
	}
	if got != want {
		g.t.Fatalf("got %d voters, want %d", got, want)
	}
}

// wantWork fails unless the holder has never stopped, and a replica can write within 2 s.
func (g group) wantWork(h holder, i int) {
	g.t.Helper()
	if _, err := g.Node(i).Set(g.within(2*time.Second), "/k", []byte("2")); err != nil || len(h.stopped) > 0 {
		g.t.Fatalf("the write: %v; the holder has stopped: %v", err, len(h.stopped) > 0)
	}
}

// A cron job runs the service's program beside its only replica, and exits without Close. The replica keeps
// working, also when the job fails again.
func TestCrashOfSecondReplicaStopsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 1).fill()
		h := g.hold(0, 0, 0)
		for range 2 {
			job := g.Add()
			g.wantOneCell(30 * time.Second)
			time.Sleep(5 * time.Second)
			g.Crash(job)
			g.wantWork(h, 0)
		}
	})
}

// Either of two replicas can close, and the other keeps its lock.
func TestEitherOfTwoReplicasCloses(t *testing.T) {
	for closes := range 2 {
		inBubble(t, closes, func(t *testing.T) {
			g := startWithoutJoin(t, new(memmirror.Store), 2).fill()
			h := g.hold(1-closes, 0, 0)
			g.Stop(closes)
			g.wantWork(h, 1-closes)
		})
	}
}

// A cell of three that loses a replica has one voter. When a third replica is ready again, it tolerates a crash.
func TestThirdReplicaBringsVotesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 3).fill()
		g.Stop(0)
		time.Sleep(3 * time.Second)
		g.wantVoters(1)
		leader, third := g.Index(g.Leader()), g.Add()
		h := g.hold(3-leader, 0, 0)
		if err := g.Node(third).WaitReady(g.within(30 * time.Second)); err != nil {
			t.Fatal(err)
		}
		g.Crash(leader)
		time.Sleep(3 * time.Second) // an election
		g.wantWork(h, third)
	})
}

// Two replicas have two voters if either of them has an option for which the second vote counts.
func TestSecondReplicaVotesWithOtherOptions(t *testing.T) {
	usual := func(*chubby.Options) {}
	for name, tt := range map[string]struct{ first, second func(*chubby.Options) }{
		"the first has a relaxed Sync":  {lagging, func(o *chubby.Options) { o.Sync = chubby.SyncAlways }},
		"the second has a relaxed Sync": {usual, lagging},
		"the second has Join":           {usual, func(o *chubby.Options) { o.Expect = 2 }},
		"ReleaseOnCrash":                {func(o *chubby.Options) { o.ReleaseOnCrash = true }, usual},
	} {
		inBubble(t, name, func(t *testing.T) {
			g := startWithoutJoin(t, new(memmirror.Store), 1, tt.first)
			g.wantOneCell(10 * time.Second)
			g.Add(tt.second)
			time.Sleep(20 * time.Second)
			g.wantVoters(2)
		})
	}
}

// The Raft leader blames Advertise for a replica that it cannot reach, but not for replicas that join and crash.
func TestOnlyWrongAddressIsBlamedOnAdvertise(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		g := startWithoutJoin(t, new(memmirror.Store), 1).fill()
		isBlamedWithin := func(d time.Duration) bool {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
				if slices.ContainsFunc(g.Node(0).Status().Risks, func(r chubby.Risk) bool { return r.Option == "Advertise" }) {
					return true
				}
			}
			return false
		}
		for range 5 {
			i := g.Add()
			time.Sleep(7 * time.Second)
			if g.Crash(i); isBlamedWithin(2 * time.Second) {
				t.Fatal("a crash is blamed on Advertise")
			}
		}
		g.Add(func(o *chubby.Options) { o.Advertise = "wrong:1" })
		if !isBlamedWithin(time.Minute) {
			t.Fatal("an unreachable replica is not reported")
		}
	})
}
