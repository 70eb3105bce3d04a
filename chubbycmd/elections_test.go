package chubbycmd

import (
	"testing"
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
