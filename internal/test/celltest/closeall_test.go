package celltest

import (
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// soon is less than any lease, and enough for an election and a write.
const soon = 3 * time.Second

// wantFree takes a lock on node i, which must be free.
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

// All members are closed at the same moment, as by a deploy: who has nothing to end stays until the
// holder's session has ended, so the lock is free although the holder's node never comes back.
func TestCloseAllAtOnce(t *testing.T) {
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

// The holder is closed while the cell has no majority: when it is back, the cell ends its session,
// and no other one.
func TestCloseWithoutMajority(t *testing.T) {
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
		if l, err := cell.Node(2).TryLock(within(t, time.Minute), "/crashed"); err == nil {
			t.Errorf("the lock of a node that crashed was free before its lease ended: %v", l.Sequencer())
		}
	})
}

// A member that is closed alone waits for nobody, though the others have sessions.
func TestCloseAloneIsQuick(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		for i := range 3 {
			mustSet(t, cell.Node(i), "/x", "1") // a default session
		}
		alone := others(3, cell.Index(cell.Leader()))[0]
		start := time.Now()
		cell.Stop(alone)
		if took := time.Since(start); took > 50*time.Millisecond {
			t.Errorf("closing took %v", took)
		}
	})
}
