package health

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby"
)

// When a voter fails the probe but the Raft leader heard from it recently, the summary uses the
// leader's count of tolerated failures.
func TestUnprobedVoterCountsByTheLeader(t *testing.T) {
	for tolerated, want := range []string{"none may fail", "one may fail"} {
		f := healthy(3)
		f.status(0).Tolerated = tolerated
		f.answers[2] = chubby.Probed{Addr: f.answers[2].Addr, Err: syscall.ECONNREFUSED}
		if got := Judge(f.answers, f.view).Summary; !strings.HasSuffix(got, ", "+want) {
			t.Errorf("with Tolerated %d the summary is %q, want %q at its end", tolerated, got, want)
		}
	}
}

// The summary does not say that one member may fail when the Raft leader refuses connections and
// the followers still name it.
func TestCrashedLeaderIsNoSpare(t *testing.T) {
	f := healthy(3)
	f.answers[0] = chubby.Probed{Addr: f.answers[0].Addr, Err: syscall.ECONNREFUSED}
	if got := Judge(f.answers, f.view).Summary; strings.HasSuffix(got, ", one may fail") {
		t.Errorf("the summary is %q", got)
	}
}

// The status line of the witness shows a register error at once, before the error becomes a
// finding.
func TestWitnessLineShowsFirstFailure(t *testing.T) {
	f := twoNodes()
	for i := range 2 {
		f.status(i).Witness.Trouble = "not a directory"
	}
	if got := fmt.Sprint(Judge(f.answers, f.view).detailLines); !strings.Contains(got, "does not answer: not a directory") {
		t.Errorf("the lines are %s", got)
	}
}
