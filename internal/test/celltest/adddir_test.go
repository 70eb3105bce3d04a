package celltest

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Nodes with Dir bootstrap no empty cell beside a survivor. They say why, and join the cell that has its keys.
func TestNodeWithDirWaitsBesideSurvivor(t *testing.T) {
	t.Parallel()
	withRejoiningNode(t, func(t *testing.T, cell *chubbytest.Cell, survivor *chubby.Node) {
		mustSet(t, survivor, "/key", "kept")
		victims := others(3, cell.Index(survivor))
		for _, step := range []func(int){cell.Stall, cell.Kill} {
			for _, i := range victims {
				step(i)
			}
		}
		withDir := func(o *chubby.Options) { o.Dir = t.TempDir() }
		waiting := []*chubby.Node{cell.Node(cell.Add(withDir)), cell.Node(cell.Add(withDir))}
		if _, err := waiting[0].Get(within(t, time.Minute), "/key"); errors.Is(err, chubby.ErrNotFound) {
			t.Fatal("an empty cell has bootstrapped")
		}
		if got := waiting[1].Status().Waits; !strings.Contains(got, "unset Dir") {
			t.Errorf("the node waits for %q, want advice about Dir", got)
		}
		cell.Add()
		cell.Add()
		for _, n := range waiting {
			wantGet(t, n, "/key", "kept")
		}
	})
}
