package clock

import (
	"testing"
	"time"
)

// The machine sleeps: the kernel moves CLOCK_BOOTTIME and the time of day, and the next reading knows.
func TestBootClockSeesSleep(t *testing.T) {
	var slept time.Duration
	readings := 0
	c := newBootClock(func() time.Duration { readings++; return readBoot() + slept })
	for c.known.Load() == nil { // a reading that was interrupted is not kept
		c.Boot()
	}
	first := readings
	for range 1000 {
		if d := c.Boot() - readBoot(); d.Abs() > time.Minute {
			t.Fatalf("off by %v", d)
		}
	}
	if readings > first+10 { // somebody may set the time of day meanwhile
		t.Errorf("%d readings", readings-first)
	}
	for _, d := range []time.Duration{2 * time.Millisecond, time.Second, time.Hour} {
		slept += d
		c.day = c.day.Add(-d)
		before := readBoot() // first, so that a pause between the two readings cannot fail the test
		if got := c.Boot() - before; got < slept-time.Millisecond {
			t.Errorf("after a sleep of %v the clock is ahead by %v, want %v", d, got, slept)
		}
	}
}

func BenchmarkBoot(b *testing.B) {
	c := System()
	for b.Loop() {
		c.Boot()
	}
}
