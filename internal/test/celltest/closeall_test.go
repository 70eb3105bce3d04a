package celltest

import (
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// soon is shorter than any lease, but long enough for a Raft election and a write.
const soon = 3 * time.Second

// wantFree fails the test unless node i acquires the lock without waiting for a lease to expire.
func wantFree(t *testing.T, cell *chubbytest.Cell, i int, path string) {
	t.Helper()
	start := time.Now()
	l, err := cell.Node(i).Lock(within(t, time.Minute), path)
	if err != nil {
		t.Fatal(err)
	}
	if took := time.Since(start); took > soon {
		t.Errorf("%s was shut for %v", path, took)
	}
	if err := l.Unlock(t.Context()); err != nil {
		t.Error(err)
	}
}

// If all nodes shut down cleanly at the same moment, the locks that they held are free as soon as
// the cell restarts.
func TestClosingAllMembersAtOnceReleasesLocks(t *testing.T) {
	t.Parallel()
	for holder := range 3 {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			if _, err := cell.Node(holder).Lock(within(t, time.Minute), "/deploy"); err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			var wg sync.WaitGroup
			for i := range 3 {
				wg.Go(func() { cell.Stop(i) })
			}
			wg.Wait()
			if took := time.Since(start); took > soon {
				t.Errorf("closing took %v", took)
			}
			for _, i := range others(3, holder) {
				cell.Restart(i)
			}
			wantFree(t, cell, others(3, holder)[0], "/deploy")
		})
	}
}

// A node that was closed while the cell had no quorum gets its locks released when it restarts.
func TestCloseWithoutQuorumFreesLockAfterRestart(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		for i, path := range []string{"/closed", "/crashed"} {
			if _, err := cell.Node(i).Lock(within(t, time.Minute), path); err != nil {
				t.Fatal(err)
			}
		}
		cell.Crash(1)
		cell.Crash(2)
		cell.Stop(0)
		for i := range 3 {
			cell.Restart(i)
		}
		wantFree(t, cell, 2, "/closed")
		// The lock of a node that crashed must stay held until its lease expires.
		if l, err := cell.Node(2).TryLock(within(t, time.Minute), "/crashed"); err == nil {
			t.Errorf("the lock of a node that crashed was free before its lease ended: %v", l.Sequencer())
		}
	})
}

// A Raft follower shuts down without delay while the rest of the cell keeps running.
func TestClosingOneMemberDoesNotWaitForOthers(t *testing.T) {
	t.Parallel()
	// Close must not wait for the other members to close their sessions.
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		for i := range 3 {
			mustSet(t, cell.Node(i), "/x", "1") // the write opens the node's default session
		}
		alone := others(3, cell.Index(cell.Leader()))[0]
		start := time.Now()
		cell.Stop(alone)
		if took := time.Since(start); took > 50*time.Millisecond {
			t.Errorf("closing took %v", took)
		}
	})
}
