package celltest

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// liveHeapMiB measures the whole process, so its callers must not be parallel tests.
func liveHeapMiB() int {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc >> 20)
}

// fillAndSnapshot writes mib MiB of keys below /data, and takes a snapshot.
func fillAndSnapshot(t *testing.T, n *chubby.Node, mib int) {
	t.Helper()
	value := strings.Repeat("x", 64<<10)
	for i := range 16 * mib {
		mustSet(t, n, fmt.Sprint("/data/", i), value)
	}
	if err := n.Snapshot(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// A node without Dir holds its data once, and not once more for each snapshot.
func TestSnapshotInMemorySharesState(t *testing.T) {
	before := liveHeapMiB()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		fillAndSnapshot(t, cell.Leader(), 16)
		if used := liveHeapMiB() - before; used > 32 {
			t.Errorf("16 MiB of keys take %d MiB, want at most 32", used)
		}
	}, smallLog, func(o *chubby.Options) { o.Expect = 1 })
}

// A replica without Dir frees the bytes of a snapshot that it has received, and can still pass that
// snapshot on.
func TestReceivedSnapshotInMemorySharesState(t *testing.T) {
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		add := func() *chubby.Node {
			n := cell.Node(cell.Add())
			if err := n.WaitReady(within(t, time.Minute)); err != nil {
				t.Fatal(err)
			}
			wantGet(t, n, "/first", "kept")
			return n
		}
		mustSet(t, cell.Leader(), "/first", "kept")
		fillAndSnapshot(t, cell.Leader(), 12)
		before := liveHeapMiB()
		second := add()
		if used := liveHeapMiB() - before; used > 20 {
			t.Errorf("12 MiB of keys take %d MiB in a new replica, want at most 20", used)
		}
		cell.Stop(0)
		if got, want := add().Status().Entries, second.Status().Entries; got != want {
			t.Errorf("the third replica has %d keys, want %d", got, want)
		}
	}, smallLog, func(o *chubby.Options) { o.Expect = 1 })
}

// A node without Dir drops deleted keys from its snapshot and its log, without further writes.
func TestDeletingKeysShrinksSnapshotInMemory(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for _, maxLogBytes := range []int64{0, 1 << 20} {
		inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
			n := cell.Leader()
			fillAndSnapshot(t, n, 10)
			if err := n.DeleteTree(t.Context(), "/data"); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if s := n.Status(); s.SnapshotBytes > 1<<20 || s.LogBytes > 4<<20 {
				t.Errorf("MaxLogBytes %d: the snapshot has %d bytes and the log %d, want at most 1 and 4 MiB",
					maxLogBytes, s.SnapshotBytes, s.LogBytes)
			}
		}, func(o *chubby.Options) { o.Expect, o.MaxLogBytes = 1, maxLogBytes })
	}
}
