package leadership

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/node/votes"
)

// The Raft leader measures how long a member has been up or down in health checks performed, not in
// clock time. Otherwise a pause of the leader could make members look dead.
func TestLivenessCountsChecksNotClockTime(t *testing.T) {
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		term := New(lead.Node, lead.Raft.CurrentTerm()) // It makes no checks by itself.
		defer term.End()
		want := func(when string, majority bool, lasts time.Duration) {
			t.Helper()
			time.Sleep(10 * time.Second)
			if got := term.changer.checkMembers(); got != majority {
				t.Errorf("%s: a majority answers: %v", when, got)
			}
			for _, n := range b.nodes {
				if got := term.changer.roster.get(n.Server).Liveness; got != (votes.Liveness{Answers: true, Lasts: lasts}) {
					t.Errorf("%s: %s is %+v", when, n.Server, got)
				}
			}
		}
		want("at first", true, 0)
		want("a while later", true, lead.HeartbeatTimeout)
		lead.partition(true)
		want("alone", false, lead.HeartbeatTimeout)
	})
}
