package monitor

import (
	"slices"
	"testing"
	"time"
)

// A node that keeps seeing slow responses works out whether the cause is its own lack of CPU, its
// disk, or something remote.
func TestSlownessIsAttributedToItsCause(t *testing.T) {
	const ms = time.Millisecond
	lasting := func(checks int, answer, scheduler, write time.Duration) []slowSample {
		return append(make([]slowSample, recentChecks-checks), slices.Repeat([]slowSample{{answer, scheduler, write}}, checks)...)
	}
	for _, c := range []struct {
		name    string
		samples []slowSample
		want    Slowness
	}{
		{"fast", lasting(15, 100*ms, 20*ms, 20*ms), Slowness{}},
		// A single pause does not count as slowness.
		{"one pause", lasting(5, time.Second, 0, 0), Slowness{}},
		{"busy", lasting(7, 600*ms, 200*ms, 400*ms), Slowness{600 * ms, 200 * ms, SlowProcess, false}},
		{"too busy for any answer", lasting(7, 0, 2000*ms, 0), Slowness{2000 * ms, 2000 * ms, SlowProcess, true}},
		{"disk", lasting(7, ms, ms, 300*ms), Slowness{300 * ms, ms, SlowDisk, false}},
		{"line", lasting(7, 300*ms, ms, 4*ms), Slowness{300 * ms, ms, SlowRemote, false}},
	} {
		if got := judgeSamples(c.samples, 200*ms, 2*time.Second); got != c.want {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
	}
}

// The Go runtime still exports the scheduler latency histogram that a node reads to detect that it
// is short of CPU.
func TestSchedulerDelayIsMeasured(t *testing.T) {
	var d schedulerDelay
	if delay := d.measure(); delay < 0 || len(d.before) == 0 {
		t.Errorf("a delay of %v from %d buckets", delay, len(d.before))
	}
}
