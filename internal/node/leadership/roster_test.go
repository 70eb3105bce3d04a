package leadership

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/node/votes"
)

// A Raft leader that resumes after a long pause does not conclude that its followers have died in
// the meantime.
func TestLivenessCountsChecksNotClockTime(t *testing.T) {
	// The leader measures how long a member has been up or down by counting health checks. A paused
	// leader runs no checks, so the pause adds nothing to that time.
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		// This Term is never begun, so it runs only the checks that the test asks for.
		term := New(lead.Node, lead.Raft.CurrentTerm())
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
