package monitor

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/meter"
)

// A node is stalled only if its requests keep failing, and recovers even if no more requests come.
func TestFailureStreakNeedsLastingFailures(t *testing.T) {
	outcomes := map[rune]meter.Outcomes{ // one for each check; a dot means no requests, and E an election
		'o': {Answered: 10},
		'r': {Answered: 99, Failed: 1},
		'X': {Answered: 5, Failed: 5},
		'H': {Answered: 100, Oldest: 6 * time.Second},
	}
	for _, test := range []struct {
		name, checks string
		want         bool
	}{
		{"short outage", "XXXXXXXXXooo", false},
		{"lasting outage", "XXXXXXXXXXX", true},
		{"bursts", "XXooXXooXXooXX", true},
		{"rare calls that all fail", "X.........X.........X", true},
		{"two failures", "X..........X", false},
		{"occasional failures", "XoooXoooXoooXoooX", false},
		{"small share", "rrrrrrrrrrrrrrr", false},
		{"one call hangs among many", "HHHHHHHHHHH", true},
		{"recovery", "XXXXXXXXXXXXXXXXXXXXoooooooo", false},
		{"no more calls", "XXXXXXXXXXX.............", false},
		{"an election excuses failures", "XXXXXXXXXEXXXXXXXXX", false},
		{"a second election does not", "XXXXXEXXXXXEXXXXX", true},
		{"an election without failures uses up no excuse", "EXXXXXXXXXEXXXXX", false},
		{"a second election cures the fault", "XXXXXEXXXXXXXXXXXXEo", false},
		{"recovery between elections", "XXXEXXoooooXXXXXXXXXEXXXXX", false},
	} {
		var s failureStreak
		for _, c := range test.checks {
			if c == 'E' {
				s.excuseOnce()
			}
			s.addCheck(outcomes[c], minRequestLimit)
		}
		if s.stalled != test.want {
			t.Errorf("%s: stalled is %v, want %v", test.name, s.stalled, test.want)
		}
	}
}

// Requests get more time in a busy process and with a slow disk, but not on a slow network.
func TestRequestLimitGrowsWithLocalLoad(t *testing.T) {
	for cause, want := range map[SlowCause]bool{SlowProcess: true, SlowDisk: true, SlowRemote: false} {
		limit := requestLimit(200*time.Millisecond, Slowness{Answer: time.Second, Scheduler: time.Second, Cause: cause})
		if grew := limit > minRequestLimit; grew != want {
			t.Errorf("%s: the limit is %v; grew is %v, want %v", cause, limit, grew, want)
		}
	}
}
