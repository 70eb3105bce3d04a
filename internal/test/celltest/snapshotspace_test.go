package celltest

import (
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A node deletes its older snapshot before it writes a third one, but only if its disk is near Limits.MinFreeDisk.
func TestNodeNearMinFreeDiskDeletesOlderSnapshotFirst(t *testing.T) {
	t.Parallel()
	for free, want := range map[int64]bool{floor + 6<<20: false, 1 << 30: true} {
		dir := t.TempDir()
		var keptOlder atomic.Bool
		lookForOlder := beforeSnapshotWrite(func() error {
			files, err := os.ReadDir(dir)
			keptOlder.Store(slices.ContainsFunc(files, func(f os.DirEntry) bool { return strings.HasSuffix(f.Name(), ".older") }))
			return err
		})
		inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
			n := cell.Leader()
			setFree(cell, free, 0)
			for range 3 {
				mustSet(t, n, "/key", "")
				if err := n.Snapshot(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if got := keptOlder.Load(); got != want {
				t.Errorf("with %d MiB free, the older snapshot is kept beside the third one: %v, want %v", free>>20, got, want)
			}
		}, lookForOlder, func(o *chubby.Options) { o.Dir, o.Hooks.Disk = dir, nil })
	}
}

// A node that is short of space pauses longer after each failed snapshot, because each attempt may fill its disk.
func TestFailedSnapshotsForSpaceBackOff(t *testing.T) {
	t.Parallel()
	fault := new(snapshotFault)
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		n := cell.Leader()
		mustSet(t, n, "/key", "")
		fault.begin(n)
		cell.SetFree(0, floor-1)
		time.Sleep(time.Minute)
		if got := fault.attempts.Load(); got < 2 || got > 10 {
			t.Errorf("%d attempts in a minute, want 2 to 10", got)
		}
	}, fault.install, withoutLog)
}
