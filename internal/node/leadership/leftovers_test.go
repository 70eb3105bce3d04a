package leadership

import (
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/state/command"
)

// When an expired session leaves thousands of keys to delete, the Raft leader deletes them in
// batches, so that other writes are not held up.
func TestKeysOfLargeExpiredSessionAreDeletedInBatches(t *testing.T) {
	inCell(t, 1, func(t *testing.T, _ *bench, n *testNode) {
		if r, err := n.do(&command.Command{Kind: command.KindRaiseLevel, Term: n.Raft.CurrentTerm(), Level: 2}); err != nil || r.Code != command.OK {
			t.Fatal(r, err)
		}
		const entries = 5000
		id := n.session(time.Minute, false)
		for i := range entries {
			r, err := n.do(&command.Command{
				Kind: command.KindCreate, Session: id, Seq: uint64(i + 1), AckedBelow: uint64(i + 1), Principal: "n0", Path: fmt.Sprint("/e/", i), Ephemeral: true,
			})
			if err != nil || r.Code != command.OK {
				t.Fatal(r, err)
			}
		}
		before := n.Raft.LastIndex()
		for n.lives(id) {
			time.Sleep(leaseTick)
		}
		time.Sleep(20 * leaseTick)
		if left := n.root.Load().Counts().Entries; left > 1 || n.root.Load().Leftovers() != nil {
			t.Errorf("%d entries are left", left)
		}
		if steps := n.Raft.LastIndex() - before; steps < 4 || steps > 100 {
			t.Errorf("it took %d steps", steps)
		}
	})
}
