package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/fence"
)

// The rolling-update benchmark prints the time between leaders, and fails if it sees two leaders at
// once or a stale fencing token.
func TestReportMeasuresGapsAndRejectsOverlappingLeaders(t *testing.T) {
	began := time.Now()
	led := func(generation uint64, first, last time.Duration, killed bool) leadership {
		s := fence.Sequencer{Cell: "local", Epoch: 1, Path: "/orders/leader", Mode: fence.Exclusive, Generation: generation}
		return leadership{sequencer: s.String(), replica: &replica{killed: killed}, first: began.Add(first).UnixNano(), last: began.Add(last).UnixNano()}
	}
	const second = time.Second
	for _, c := range []struct {
		name        string
		leaderships []leadership
		out         string
		fault       string
	}{
		{"nobody", nil, "", "nobody ever led"},
		{"one after the other", []leadership{led(3, 7*second, 9*second, false), led(1, second, 2*second, false), led(2, 3*second, 4*second, true)},
			"the first leader after 1s\n1 leaders ended by SIGTERM; nobody led for 1s (median), 1s (longest)\n1 leaders ended by SIGKILL; nobody led for 3s (median), 3s (longest)\nnever two at once\n", ""},
		{"two at once", []leadership{led(1, second, 3*second, false), led(2, 2*second, 4*second, false)}, "", "two led at once for 1s"},
		{"one within a longer one", []leadership{led(1, second, 9*second, false), led(2, 2*second, 3*second, false), led(3, 4*second, 5*second, false)}, "", "two led at once for 5s"},
		{"a sequencer goes back", []leadership{led(2, second, 2*second, false), led(1, 3*second, 4*second, false)}, "", "stale"},
	} {
		var out strings.Builder
		err := printReport(&out, began, c.leaderships, false)
		if c.out != "" && out.String() != c.out || (err != nil) != (c.fault != "") || !strings.Contains(fmt.Sprint(err), c.fault) {
			t.Errorf("%s: %v, want %q\n%s", c.name, err, c.fault, &out)
		}
	}
}
