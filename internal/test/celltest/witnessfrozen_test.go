package celltest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// A frozen node of a pair does not use the witness, so its peer continues alone.
func TestFrozenNodeLeavesWitnessToItsPeer(t *testing.T) {
	t.Parallel()
	for name, offset := range map[string]int{"Raft leader": 0, "follower": 1} {
		t.Run(name, func(t *testing.T) {
			r := new(register)
			inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
				frozen := (cell.Index(cell.Leader()) + offset) % 2
				cell.Stall(frozen)
				defer cell.Resume(frozen)
				time.Sleep(5 * time.Second)
				if got := r.note(t).Holders; len(got) != 1 || !strings.HasPrefix(got[0], fmt.Sprint("n", 1-frozen)) {
					t.Fatalf("n%d is frozen, and the witness names %v", frozen, got)
				}
				mustSet(t, cell.Node(1-frozen), "/key", "1")
			})
		})
	}
}
