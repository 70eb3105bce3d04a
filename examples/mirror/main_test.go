//go:build unix

package main

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/contrib/witness"
)

// The note outlives all three replicas, whether they are closed or crash.
func TestNoteOutlivesAllReplicas(t *testing.T) {
	mirror, err := witness.OpenMirror("file://" + t.TempDir() + "/notes")
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.Expect, o.Mirror = 3, mirror })
		all := func(do func(int)) {
			var wg sync.WaitGroup
			for i := range 3 {
				wg.Go(func() { do(i) })
			}
			wg.Wait()
		}
		replace := func(want, note string) {
			t.Helper()
			if got, err := replaceNote(t.Context(), cell.Node(0).Client, note); got != want || err != nil {
				t.Fatalf("got %q and %v, want %q", got, err, want)
			}
		}
		replace("", "first")
		all(cell.Stop)
		all(cell.Restart)
		replace("first", "second")
		time.Sleep(3 * time.Second) // A crash loses the newest writes.
		all(cell.Crash)
		all(cell.Restart)
		replace("second", "")
	})
}
