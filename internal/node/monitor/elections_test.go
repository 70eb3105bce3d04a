package monitor

import (
	"fmt"
	"testing"
	"time"
)

// A node reports an application's election as flapping when its leader changes often, and stops
// reporting it once those changes are ten minutes old.
func TestElectionFlapCountsExpireAndAreBounded(t *testing.T) {
	var c leaderCounts
	start := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	for minute := range 3 {
		for range 6 {
			c.add("/e", start.Add(time.Duration(minute)*time.Minute))
		}
	}
	for _, step := range []struct{ minute, want int }{{2, 18}, {9, 18}, {10, 12}, {11, 0}, {12, 0}} {
		if got := c.flapping(start.Add(time.Duration(step.minute) * time.Minute))["/e"]; got != step.want {
			t.Errorf("in minute %d: %d leaders, want %d", step.minute, got, step.want)
		}
	}
	if len(c.byPath) != 0 {
		t.Errorf("it remembers %v", c.byPath)
	}
	// The number of tracked elections is limited.
	for i := range 2 * maxCountedElections {
		c.add(fmt.Sprint("/e", i), start)
	}
	if len(c.byPath) != maxCountedElections {
		t.Errorf("it counts %d elections", len(c.byPath))
	}
}
