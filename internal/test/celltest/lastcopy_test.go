package celltest

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// reportsLostKeys reports whether a node has logged that it drops the last copy, since the last look at its log.
func (j *journals) reportsLostKeys(id string) bool {
	return strings.Contains(strings.Join(j.take(id), "\n"), `level=ERROR msg="the keys are lost with this node`)
}

// wantQuickClose closes a replica, and fails if Docker would have killed it first.
func wantQuickClose(t *testing.T, p replicaProcess) {
	t.Helper()
	began := time.Now()
	closeReplicas(p)
	if took := time.Since(began); took > 9*time.Second {
		t.Errorf("Close of %s took %v, want at most 9s", p.id, took)
	}
}

// A survivor that is closed before the next cell has its keys first passes them on, with its lock-delays.
func TestClosingSurvivorPassesKeysOn(t *testing.T) {
	t.Parallel()
	delays := []time.Duration{time.Second}
	if slow.Enabled() { // The survivor rejoins by itself after about 20 s, and bootstraps 2 s later.
		for d := time.Duration(0); d < 26*time.Second; d += 700 * time.Millisecond {
			delays = append(delays, d)
		}
	}
	for _, after := range delays {
		synctest.Test(t, func(t *testing.T) {
			s, list := runReplicas(t, 3)
			awaitLock(t, list[0].Client, "/job", chubby.LockDelay(time.Minute))
			wantGet(t, list[2].Node, "/kept", "yes")
			s.restart(list[:2])
			time.Sleep(after)
			wantQuickClose(t, list[2])
			if s.logs.reportsLostKeys(list[2].id) {
				t.Errorf("after %v: the survivor reports a loss", after)
			}
			s.restart(list[2:])
			wantGet(t, list[2].Node, "/kept", "yes")
			if _, ok := delayedLocks(t, list[2].Client)["/job"]; !ok {
				t.Errorf("after %v: the lock has no lock-delay", after)
			}
		})
	}
}

// Restarts that do not wait for readiness keep the keys, in near and in distant cells.
func TestRestartsWithoutReadinessKeepKeys(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for _, c := range []struct{ pause, delay time.Duration }{
		{0, 0}, {0, 20 * time.Millisecond}, {100 * time.Millisecond, 20 * time.Millisecond}, {time.Second, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, list := runReplicas(t, 3)
			s.net.Delay(c.delay, c.delay)
			for i, p := range list {
				closeReplicas(p)
				list[i] = s.open(p.id, p.host)
				time.Sleep(c.pause)
			}
			wantGet(t, list[2].Node, "/kept", "yes")
		})
	}
}

// The last member waits for restarted processes that have not opened their ports yet.
func TestCloseWaitsForReplicasThatStart(t *testing.T) {
	t.Parallel()
	for _, startup := range []time.Duration{50 * time.Millisecond, 1500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			s, list := runReplicas(t, 3)
			closeReplicas(list[0])
			closeReplicas(list[1])
			var closing sync.WaitGroup
			closing.Go(func() { wantQuickClose(t, list[2]) })
			time.Sleep(startup)
			s.restart(list[:2])
			closing.Wait()
			s.restart(list[2:])
			wantGet(t, list[2].Node, "/kept", "yes")
		})
	}
}

// The last member waits for a new member that needs longer to catch up than a removal may take.
func TestCloseWaitsForHeirThatCatchesUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, list := runReplicas(t, 1)
		value := strings.Repeat("x", 20<<10)
		for i := range 60 {
			mustSet(t, list[0].Node, fmt.Sprint("/key", i), value)
		}
		s.net.Drip(1000, 10*time.Millisecond)
		heir := s.start(1)[0]
		closeReplicas(list[0])
		s.net.Drip(0, 0)
		s.publish([]string{heir.host})
		wantGet(t, heir.Node, "/key59", value)
	})
}

// A replica that is only cut off begins no second cell when it is closed beside new replicas.
func TestClosingReplicaNeedsProofToGiveUpCell(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, list := runReplicas(t, 3)
		closer, cell := leaderFirst(list)[2], list[0].Status().CellID
		s.net.Partition([]string{closer.host, "a", "b"})
		s.net.Name("orders", closer.host, "a", "b") // as from a name server that drops unreachable hosts
		fresh := []replicaProcess{s.open("a", "a"), s.open("b", "b")}
		mustSet(t, list[0].Node, "/kept", "newer")
		time.Sleep(8 * time.Second)
		closeReplicas(closer)
		for _, p := range fresh {
			if got := p.Status().CellID; got != "" && got != cell {
				t.Errorf("%s is in a second cell", p.id)
			}
		}
	})
}

// Close gives up in time, and logs the loss, if too few replicas run for a bootstrap.
func TestCloseGivesUpWithoutEnoughHeirs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, list := runReplicas(t, 3)
		list[1].crash()
		s.restart(list[:1])
		wantQuickClose(t, list[2])
		if !s.logs.reportsLostKeys(list[2].id) {
			t.Error("the survivor reports no loss")
		}
	})
}

// Only a Close that drops the last copy of a real key logs an error, and none waits long if all replicas stop.
func TestCloseLogsLossOfLastCopy(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ hasKey, together bool }{{false, false}, {true, false}, {true, true}} {
		synctest.Test(t, func(t *testing.T) {
			s := newReplicaSet(t, 3)
			list := s.start(3)
			awaitLock(t, list[0].Client, "/job")
			if c.hasKey {
				mustSet(t, list[0].Node, "/kept", "yes")
			}
			time.Sleep(3 * time.Second)
			began := time.Now()
			if c.together {
				closeReplicas(list...)
			}
			var reporters []string
			for _, p := range list {
				if closeReplicas(p); s.logs.reportsLostKeys(p.id) {
					reporters = append(reporters, p.id)
				}
			}
			if (len(reporters) > 0) != c.hasKey || c.hasKey && !c.together && !slices.Equal(reporters, []string{list[2].id}) {
				t.Errorf("%+v: %q report a loss", c, reporters)
			}
			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("%+v: Close took %v, want at most 3s", c, took)
			}
		})
	}
}
