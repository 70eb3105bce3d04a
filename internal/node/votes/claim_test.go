package votes

import (
	"strings"
	"testing"
	"time"
)

// A node with an empty disk cannot take over the ID of a cell member that is still running.
func TestEmptyNodeReplacesOnlyDeadMember(t *testing.T) {
	// Even a dead member is replaced only if the other voters have a quorum.
	const after = 5 * time.Minute
	well, dead, away := Liveness{true, time.Hour}, Liveness{false, after}, Liveness{false, after - time.Minute}
	// An operator (wanted) or the AutoReplace option (after) must also allow the replacement.
	for _, c := range []struct {
		name         string
		a, b, c      Liveness // c is the member to be replaced
		nonvoter     bool     // whether c is a nonvoter
		after        time.Duration
		wanted, back bool
		in           time.Duration
		text         string // part of the expected refusal; "" if c may be replaced at once
	}{
		{"silent for long enough", well, well, dead, false, after, false, false, 0, ""},
		{"a nonvoter too", well, well, dead, true, after, false, false, 0, ""},
		{"not yet", well, well, away, false, after, false, false, time.Minute, "silent for 4m0s of 5m0s"},
		{"a person wants it", well, well, away, false, after, true, false, 0, ""},
		{"a person wants it, and nothing else does", well, well, away, false, 0, true, false, 0, ""},
		{"a person wants it, and the leader is new", well, well, Liveness{}, false, 0, true, false, 0, "only begun"},
		{"only a person can", well, well, dead, false, 0, false, false, 0, "AutoReplace is not set"},
		{"the old disk answers", well, well, well, false, after, true, false, 0, "has the ID c, and still answers; give each node its own ID (CHUBBY_ID)"},
		{"the old disk answers elsewhere", well, well, dead, false, after, true, true, 0, "still answers"},
		{"without it there is no majority", well, away, dead, false, after, true, false, 0, "of the 2 voters left without c only 1 answer (silent: b)"},
		{"nor is there without a nonvoter", well, away, dead, true, after, true, false, 0, "only 1 answer"},
	} {
		cell := Table{Rules: Rules{AutoReplace: c.after, Gone: time.Second}, Checked: true, Members: []Member{
			{ID: "a.x", Voter: true, Liveness: c.a},
			{ID: "b.x", Voter: true, Liveness: c.b},
			{ID: "c.x", Voter: !c.nonvoter, Liveness: c.c, GivenUp: c.wanted},
		}}
		in, why := Claim{Old: "c.x", Back: c.back}.Check(cell)
		if in != c.in || (why == nil) != (c.text == "") || why != nil && !strings.Contains(why.Error(), c.text) {
			t.Errorf("%s: in %v, %v, want %v, %q", c.name, in, why, c.in, c.text)
		}
	}
}
