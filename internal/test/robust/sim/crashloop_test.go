package sim

import (
	"strings"
	"testing"
	"testing/synctest"
)

// runCrashLoop runs the named crash-loop step in a cell of three machines whose candidates have
// priorities. It requires a healthy candidate to take over after each of two crashes.
func runCrashLoop(t *testing.T, step string, releaseOnCrash bool) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 4, machines)
		f.config.replicas, f.config.secret = 3, false
		f.config.order, f.config.releaseOnCrash = priorities, releaseOnCrash
		defer func() {
			if t.Failed() {
				t.Log(strings.Join(f.mu.timeline, "\n"))
			}
		}()
		f.simulate(1, step)
		if got := f.mu.tally["healthy candidate follows a crash"]; got != 2 {
			t.Errorf("a healthy candidate has followed %d crashes, want 2", got)
		}
	})
}

// A replica that crashes whenever it becomes the application leader does not keep the other
// replicas from leading.
func TestFleetReplacesCrashingLeader(t *testing.T) {
	// The crashed process restarts and campaigns again before its old lease has expired.
	runCrashLoop(t, "crash loop", false)
}

// A healthy replica takes over from a crashed application leader, even if the crashed process
// restarts quickly and tries to lead again.
func TestFleetReplacesCrashingLeaderWithLockDelay(t *testing.T) {
	// The crashed process is back while LockDelay still keeps the election's lock from everybody.
	runCrashLoop(t, "crash loop with lock-delay", true)
}
