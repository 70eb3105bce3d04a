package celltest

import (
	"fmt"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Who has his answer has given up his place: one call after the other is never too much, on the cell leader and elsewhere.
func TestOneAfterTheOther(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		for i, n := range cell.Nodes() {
			for k := range 300 {
				if _, err := n.Set(t.Context(), fmt.Sprint("/", i), nil); err != nil {
					t.Fatalf("call %d of %s: %v", k, n.Status().ID, err)
				}
			}
		}
	}, func(o *chubby.Options) { o.Limits.PendingCommands = 1 })
}
