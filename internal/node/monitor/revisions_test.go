package monitor

import (
	"math/rand/v2"
	"testing"
	"time"
)

// A node can estimate roughly how long ago a write happened, without storing a timestamp for every
// write.
func TestRevisionAgesAreApproximatelyRight(t *testing.T) {
	// The node estimates the age of a lock from the age of the write that granted the lock.
	// An estimate may be too low by 25% or one minute, whichever is more. An estimate
	// that is marked "at least" only has to be a lower bound.
	r := rand.New(rand.NewPCG(1, 2))
	var c revisionTimes
	if ago, atLeast := c.ageOf(5, time.Hour); ago != 0 || !atLeast {
		t.Errorf("without a note: %v, %v", ago, atLeast)
	}
	reached := []time.Duration{0} // reached[i] is the time at which revision i+1 was written
	busy, away := true, false
	now := 100 * time.Second
	// Simulate two weeks of busy, idle and offline periods.
	for range 14 * 24 * 3600 {
		now += time.Second
		if r.IntN(3000) == 0 {
			busy = !busy
		}
		if r.IntN(20000) == 0 {
			away = !away
		}
		if busy && len(reached) < 100_000 && r.IntN(3) == 0 {
			reached = append(reached, now)
		}
		if !away {
			c.addSample(uint64(len(reached)), now)
		}
	}
	if n := len(c.samples); n > maxSamples {
		t.Errorf("%d notes", n)
	}
	exact := 0
	for revision := 2; revision <= len(reached); revision++ {
		real := now - reached[revision-1]
		ago, atLeast := c.ageOf(uint64(revision), now)
		if ago > real+time.Second || !atLeast && ago < real-max(real/4, time.Minute) {
			t.Fatalf("revision %d was reached %v ago, not %v (at least: %v)", revision, real, ago, atLeast)
		}
		if !atLeast {
			exact++
		}
	}
	if exact < len(reached)*3/4 {
		t.Errorf("only %d of %d revisions have a time", exact, len(reached))
	}
}
