package health

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby"
)

// The health report takes the number of failures that a cell can tolerate from the Raft leader,
// instead of counting the nodes that the health check could reach.
func TestReportUsesRaftLeadersCountOfTolerableFailures(t *testing.T) {
	// The report must repeat the Raft leader's own count of tolerable failures, also if that is 0.
	for tolerated, want := range []string{"none may fail", "one may fail"} {
		f := healthy(3)
		f.status(0).Tolerated = tolerated
		f.answers[2] = chubby.Probed{Addr: f.answers[2].Addr, Err: syscall.ECONNREFUSED}
		if got := Evaluate(f.answers, f.view).Summary; !strings.HasSuffix(got, ", "+want) {
			t.Errorf("with Tolerated %d the summary is %q, want %q at its end", tolerated, got, want)
		}
	}
}

// Just after the Raft leader of a three-node cell crashes, the health report must not claim that
// the cell can survive another failure.
func TestReportCountsJustCrashedRaftLeaderAsFailed(t *testing.T) {
	f := healthy(3)
	// The followers have not noticed the crash yet.
	f.answers[0] = chubby.Probed{Addr: f.answers[0].Addr, Err: syscall.ECONNREFUSED}
	if got := Evaluate(f.answers, f.view).Summary; strings.HasSuffix(got, ", one may fail") {
		t.Errorf("the summary is %q", got)
	}
}

// The health report of a two-node cell immediately shows an error from the external store that the
// cell uses as a tie-breaker.
func TestReportShowsWitnessErrorImmediately(t *testing.T) {
	f := twoNodes()
	for i := range 2 {
		f.status(i).Witness.Trouble = "not a directory"
	}
	if got := fmt.Sprint(Evaluate(f.answers, f.view).detailLines); !strings.Contains(got, "does not answer: not a directory") {
		t.Errorf("the lines are %s", got)
	}
}
