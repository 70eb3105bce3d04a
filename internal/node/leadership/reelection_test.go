package leadership

import (
	"testing"
	"time"
)

// A Raft leader that succeeds itself continues the lease of a dead holder instead of restarting it.
func TestReelectedLeaderContinuesLeases(t *testing.T) {
	inCell(t, 1, func(t *testing.T, b *bench, n *testNode) {
		id, first := n.session(sessionLease, false), n.term.Load()
		time.Sleep(sessionLease / 2)
		if _, err := first.ReadIndex(t.Context()); err != nil { // Only time before a quorum check is passed on.
			t.Fatal(err)
		}
		// The only voter never has another election, so its second Term has the number of the first.
		first.End()
		n.Ledger.NoteTerm(first.number, first.number)
		b.lead()
		if time.Sleep(sessionLease / 2); !n.lives(id) {
			t.Error("the session expired early")
		}
		if time.Sleep(sessionLease / 3); n.lives(id) {
			t.Error("the lease has restarted")
		}
	})
}
