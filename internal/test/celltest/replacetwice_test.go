package celltest

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// Several people want a lost member to be replaced, and the fresh node asks by itself. One of them has the old disk removed, and that is
// what all others wanted, too.
func TestReplaceMemberTwice(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Leader()
		mustSet(t, lead, "/x", "1")
		gone := others(3, cell.Index(lead))[0]
		id := cell.Node(gone).Status().ID
		cell.Wipe(gone, false)
		cell.Restart(gone)
		errs := make(chan error)
		const people = 8
		for range people {
			go func() { errs <- lead.ReplaceMember(within(t, time.Minute), id, nil) }()
		}
		for range people {
			if err := <-errs; err != nil {
				t.Error(err)
			}
		}
	})
}
