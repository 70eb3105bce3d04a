package chubbycmd

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// An election in trouble is named, and changes neither the cell's verdict nor the exit code.
func TestStatusNamesFlappingElection(t *testing.T) {
	t.Parallel()
	o := operate(t, 1, false, listenAnywhere)
	for range 11 {
		l, err := o.nodes["a"].Campaign(t.Context(), "/my jobs", nil)
		if err == nil {
			err = l.Resign(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	const trouble = "/my jobs has had 11 leaders in the last 10 minutes"
	o.sees(0, "status", "HEALTHY", trouble)
	o.sees(0, "doctor", "HEALTHY", trouble, "leader --candidates '/my jobs'")
}

// The status command names the leader of the application's election.
func TestStatusNamesApplicationLeader(t *testing.T) {
	t.Parallel()
	o := operate(t, 1, false, listenAnywhere, func(o *chubby.Options) { o.SessionLease = time.Minute })
	if _, err := o.nodes["a"].Campaign(t.Context(), "/jobs", nil); err != nil {
		t.Fatal(err)
	}
	o.sees(0, "status", "\nleader ", " a leads /jobs  ", "nobody stands by")
}
