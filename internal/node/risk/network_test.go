package risk

import (
	"errors"
	"strings"
	"testing"
)

// Network is at risk only while ten checks in a row have failed for the same voter.
func TestNetworkNeedsFailuresInARow(t *testing.T) {
	for _, tt := range []struct {
		name   string
		checks string // for each check, the voters that cannot be dialled
		want   string
	}{
		{"nine", "a,a,a,a,a,a,a,a,a", ""},
		{"ten", "a,a,a,a,a,a,a,a,a,a", "a"},
		{"repaired", "a,a,a,a,a,a,a,a,a,a,", ""},
		{"interrupted by another voter", "a,a,a,a,a,b,a,a,a,a,a", ""},
		{"beside another voter", "b,ab,b,ab,b,ab,b,ab,b,ab", "b"},
	} {
		var h DialHistory
		for check := range strings.SplitSeq(tt.checks, ",") {
			failed := make(map[string]error)
			for _, id := range check {
				failed[string(id)] = errors.New("timeout")
			}
			h = h.Next(failed)
		}
		if got, _, _ := strings.Cut(h.CheckNetwork().Cause, " "); got != tt.want {
			t.Errorf("%s: the report names %q, want %q", tt.name, got, tt.want)
		}
	}
}
