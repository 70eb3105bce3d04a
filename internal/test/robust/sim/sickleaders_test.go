package sim

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A fleet with a Watchdog replaces a leader that hangs, and reports leaders that keep failing.
func TestFleetHandlesLeadersThatDoNotWork(t *testing.T) {
	for _, s := range leaderSteps {
		synctest.Test(t, func(t *testing.T) {
			f := newFleet(t, 4, machines)
			f.config.replicas, f.config.secret, f.config.writePace = 3, false, time.Second
			f.config.watchdog = 2 * time.Second
			defer func() {
				if t.Failed() {
					t.Log(strings.Join(f.mu.timeline, "\n"))
				}
			}()
			f.simulate(0, s.name)
			if got := f.mu.tally[s.name]; got != 1 {
				t.Errorf("the step %q was taken %d times, want 1", s.name, got)
			}
		})
	}
}
