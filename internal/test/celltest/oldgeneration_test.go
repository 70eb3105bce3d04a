package celltest

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// In an empty cell without disks, neither a generation nor a revision of the lost cell matches.
func TestEmptyCellMatchesNothingOfLostCell(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			cell := startKeyHolders(t, size, size)
			client := cell.Dial()
			old, err := client.Get(t.Context(), "/kept")
			if err != nil {
				t.Fatal(err)
			}
			for _, step := range []func(int){cell.Stall, cell.Kill, cell.Restart} {
				for i := range size {
					step(i)
				}
			}
			mustSet(t, cell.Node(0), "/kept", "newer")
			mustSet(t, cell.Node(0), "/other", "")
			if b := cell.Node(0).Status().Bootstrap; b.KeptKeys || b.Survivor != "" {
				t.Fatalf("got %+v, want an empty cell without a survivor", b)
			}
			time.Sleep(10 * time.Second)
			if _, err := client.Set(t.Context(), "/kept", []byte("blind"), chubby.IfGeneration(old.Stat.Generation)); !errors.Is(err, chubby.ErrConflict) {
				t.Errorf("got %v, want ErrConflict", err)
			}
			wantGet(t, cell.Node(0), "/kept", "newer")
			for event, err := range cell.Node(0).Watch(within(t, time.Minute), "/", chubby.WatchOptions{Recursive: true, From: old.Stat.Revision + 1}) {
				if !errors.Is(err, chubby.ErrLagged) {
					t.Errorf("got %+v, %v, want ErrLagged", event, err)
				}
				break
			}
		})
	}
}
