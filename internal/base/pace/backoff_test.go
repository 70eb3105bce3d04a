package pace

import (
	"testing"
	"testing/synctest"
	"time"
)

// When a node or client retries a failed operation, the wait roughly doubles with each attempt
// until it reaches a limit.
func TestPauseDoublesUpToMaxWithJitter(t *testing.T) {
	// Jitter shortens each wait by up to 25%. The second round checks that Reset returns to Min.
	p := Backoff{Min: 3 * time.Millisecond, Max: 20 * time.Millisecond}
	for round := range 2 {
		for i, full := range []time.Duration{3, 6, 12, 20, 20} {
			full *= time.Millisecond
			if d := p.Next(); d < full*3/4 || d > full {
				t.Errorf("round %d, pause %d is %v, want three quarters of %v at least, and no more than that", round, i, d, full)
			}
		}
		p.Reset()
	}
}

// The timer helpers schedule periodic tasks that have equal intervals for the same instant, so that
// an idle process wakes up less often.
func TestTogetherAlignsPeriodicTimers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		for _, from := range []time.Duration{0, 1, 49 * time.Millisecond, 50 * time.Millisecond, 777 * time.Millisecond} {
			time.Sleep(from)
			for _, every := range []time.Duration{50 * time.Millisecond, 200 * time.Millisecond, time.Second} {
				for range 3 {
					wait := UntilNextTick(every)
					if wait < every/16 || wait > every+every/16 {
						t.Fatalf("waits %v for what comes every %v", wait, every)
					}
					time.Sleep(AlignToTick(wait+every+every/3, every))
					if off := time.Since(began) % every; off != 0 {
						t.Fatalf("%v beside the others", off)
					}
				}
			}
		}
	})
}
