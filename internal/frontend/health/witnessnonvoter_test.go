package health

import (
	"testing"

	"github.com/chubbygo/chubby"
)

// A pair is healthy although its nonvoter is not configured with the witness.
func TestNonvoterNeedsNoWitness(t *testing.T) {
	f := healthy(3)
	for i := range 3 {
		s := f.status(i)
		s.Members[2].Voter = false
		s.Witness, s.Settings["Witness"] = twoNodes().status(0).Witness, "true"
	}
	nonvoter := f.status(2)
	nonvoter.Role, nonvoter.Settings["Witness"] = chubby.RoleNonvoter, "false"
	nonvoter.Witness = chubby.WitnessStatus{Votes: true, Trouble: "the cell has a witness"}
	if r := Evaluate(f.answers, f.view); r.State != Healthy {
		t.Errorf("want a healthy cell:\n%s", r.Text())
	}
}
