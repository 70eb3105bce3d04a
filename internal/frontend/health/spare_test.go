package health

import (
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby"
)

// A voter does not answer the probe, and the cell leader has heard from it a moment ago. The voter
// counts only as long as the leader counts it.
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
