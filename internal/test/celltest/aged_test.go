package celltest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// agingWrites is a number of single writes that is enough for one early snapshot, but not for two.
const agingWrites = 5000

// writeSingly makes count small writes, each in a log entry of its own.
func writeSingly(t *testing.T, n *chubby.Node, count int) {
	t.Helper()
	for range count {
		mustSet(t, n, "/aging", "x")
	}
	synctest.Wait()
}

// beforeSnapshotWrite has the nodes call f before each write of a snapshot. An error fails the write.
func beforeSnapshotWrite(f func() error) func(*chubby.Options) {
	return func(o *chubby.Options) {
		inner := o.Hooks.Storage
		o.Hooks.Storage = func(op string) error {
			if op == "snapshot" {
				if err := f(); err != nil {
					return err
				}
			}
			return inner(op)
		}
	}
}

// A node takes a snapshot long before its log is full, keeps that log, and sends a new member the
// snapshot instead of the history.
func TestNewMemberGetsEarlySnapshot(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		n := cell.Leader()
		writeSingly(t, n, agingWrites/2)
		half := n.Status()
		if half.SnapshotBytes != 0 {
			t.Fatalf("a snapshot after only %d writes", agingWrites/2)
		}
		writeSingly(t, n, agingWrites/2)
		if s := n.Status(); s.SnapshotBytes == 0 || s.LogBytes < half.LogBytes*19/10 {
			t.Fatalf("snapshot of %d bytes and log of %d, want a snapshot and twice %d",
				s.SnapshotBytes, s.LogBytes, half.LogBytes)
		}
		added := cell.Node(cell.Add(func(o *chubby.Options) { o.Nonvoter = true }))
		wantGet(t, added, "/aging", "x")
		if got := added.Status().LogBytes; got > half.LogBytes/2 {
			t.Errorf("the new member has %d bytes of log, want only the entries after the snapshot", got)
		}
	})
}

// Commands that fail must be replayed too, so they lead to an early snapshot, although they change
// nothing and share their log entries.
func TestFailedCommandsCauseEarlySnapshot(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		n := cell.Leader()
		var callers sync.WaitGroup
		for range 250 {
			callers.Go(func() {
				for range 400 {
					if err := n.Delete(t.Context(), "/missing"); !errors.Is(err, chubby.ErrNotFound) {
						t.Errorf("Delete returned %v, want ErrNotFound", err)
						return
					}
				}
			})
		}
		callers.Wait()
		synctest.Wait()
		if s := n.Status(); s.SnapshotBytes == 0 {
			t.Errorf("no snapshot after 100,000 commands in %d entries", s.AppliedIndex)
		}
	}, func(o *chubby.Options) {
		inner := o.Hooks.Storage
		o.Hooks.Storage = func(op string) error {
			if op == "log" {
				time.Sleep(time.Millisecond) // so that the callers share entries
			}
			return inner(op)
		}
	})
}

// A node with a large state takes no early snapshot that would cost more than the replay.
func TestLargeStateDelaysEarlySnapshot(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		n := cell.Leader()
		for i := range 32 {
			mustSet(t, n, fmt.Sprint("/large/", i), string(make([]byte, 128<<10)))
		}
		writeSingly(t, n, agingWrites)
		if got := n.Status().SnapshotBytes; got != 0 {
			t.Errorf("a snapshot of %d bytes, want none yet", got)
		}
	})
}

// A node that starts with a long log and no snapshot, as an earlier release leaves it, takes a
// snapshot without any further write.
func TestIdleNodeSnapshotsLongLogAfterRestart(t *testing.T) {
	t.Parallel()
	var restarted atomic.Bool
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		writeSingly(t, cell.Leader(), agingWrites)
		if got := cell.Leader().Status().SnapshotBytes; got != 0 {
			t.Fatalf("a snapshot of %d bytes before the restart", got)
		}
		cell.Stop(0)
		restarted.Store(true)
		cell.Restart(0)
		wantGet(t, cell.Leader(), "/aging", "x")
		synctest.Wait()
		if cell.Leader().Status().SnapshotBytes == 0 {
			t.Error("no snapshot after the restart")
		}
	}, beforeSnapshotWrite(func() error {
		if !restarted.Load() {
			return errors.New("no snapshots yet")
		}
		return nil
	}))
}

// After a slow snapshot, a node delays the next early one, and then takes it although the cell is
// idle by then.
func TestEarlySnapshotWaitsAfterSlowSnapshot(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	var writes atomic.Int64
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		n := cell.Leader()
		if err := n.Snapshot(t.Context()); err != nil {
			t.Fatal(err)
		}
		perSnapshot := writes.Load()
		writeSingly(t, n, agingWrites)
		if got := writes.Load() / perSnapshot; got != 1 {
			t.Errorf("%d snapshots during the pause, want 1", got)
		}
		time.Sleep(time.Minute)
		if got := writes.Load() / perSnapshot; got != 2 {
			t.Errorf("%d snapshots after an idle minute, want 2", got)
		}
	}, beforeSnapshotWrite(func() error {
		writes.Add(1)
		time.Sleep(time.Second)
		return nil
	}))
}

// A member that is cut off while the cell takes many writes catches up from the log, so its watch
// continues and delivers the change that it has missed.
func TestWatchContinuesAfterPartitionUnderWrites(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, c := range []struct {
		name            string
		writers, writes int
		pause           time.Duration
		wantSnapshot    bool
	}{
		{"10 MiB in five seconds", 20, 500, 10 * time.Millisecond, false},
		{"writes during an early snapshot", 1, agingWrites, time.Millisecond, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Leader()
				away := others(3, cell.Index(leader))[0]
				ctx := within(t, time.Minute)
				events := cell.Node(away).Watch(ctx, "/config", chubby.WatchOptions{})
				cell.Partition([]int{away})
				var writers sync.WaitGroup
				for w := range c.writers {
					writers.Go(func() {
						for range c.writes {
							if _, err := leader.Set(ctx, fmt.Sprint("/load/", w), make([]byte, 1024)); err != nil {
								t.Error(err)
								return
							}
							time.Sleep(c.pause)
						}
					})
				}
				writers.Wait()
				mustSet(t, leader, "/config", "new")
				if c.wantSnapshot && leader.Status().SnapshotBytes == 0 {
					t.Error("the Raft leader has taken no snapshot")
				}
				cell.Heal()
				for e, err := range events {
					if err != nil {
						t.Fatalf("the watch has ended: %v", err)
					}
					if e.Kind == chubby.EventCreated {
						return
					}
				}
				t.Error("the watch has ended without the event")
			}, beforeSnapshotWrite(func() error {
				time.Sleep(50 * time.Millisecond)
				return nil
			}))
		})
	}
}

// A distant replica joins a cell without disks, although the Raft leader replaces its snapshot
// faster than it can open a connection to that replica.
func TestDistantReplicaJoinsUnderHeavyWrites(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		cell.Delay(60*time.Millisecond, 60*time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		var writer sync.WaitGroup
		defer writer.Wait()
		defer cancel()
		writer.Go(func() { // 16 MB/s
			value := make([]byte, 64<<10)
			for i := 0; ctx.Err() == nil; i++ {
				if _, err := leader.Set(ctx, fmt.Sprint("/k", i%120), value); err != nil && ctx.Err() == nil {
					t.Error(err)
				}
				time.Sleep(4 * time.Millisecond)
			}
		})
		time.Sleep(time.Second)
		far := cell.Node(cell.Add(func(o *chubby.Options) { o.Nonvoter, o.Expect = true, 0 }))
		if err := far.WaitReady(ctx); err != nil {
			t.Errorf("the replica has %d of %d entries: %v", far.Status().AppliedIndex, leader.Status().AppliedIndex, err)
		}
	}, calm, func(o *chubby.Options) { o.Expect, o.Secret = 1, make([]byte, 32) })
}
