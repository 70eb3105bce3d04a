package chubbytest

import (
	"math"
	"testing"
	"testing/synctest"
	"time"
)

// A clock that is stopped, held and run at wrong rates, with a timer that follows it.
func TestClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClock()
		start := time.Now()
		want := func(clock time.Duration) {
			t.Helper()
			if got := c.Mono(); got != clock {
				t.Errorf("after %v the clock shows %v, want %v", time.Since(start), got, clock)
			}
		}
		var fired []time.Duration // by the test's time
		at := func(d time.Duration) {
			c.AfterFunc(d-c.Mono(), func() { fired = append(fired, time.Since(start)) })
		}
		at(101 * time.Second)
		c.skew(10_000)
		time.Sleep(100 * time.Second)
		synctest.Wait()
		want(101 * time.Second)

		at(102 * time.Second)
		c.pause()
		time.Sleep(time.Hour)
		want(101 * time.Second)
		c.skew(-10_000) // while it stands
		c.resume()
		time.Sleep(100 * time.Second)
		synctest.Wait()
		want(200 * time.Second)

		at(201 * time.Second)
		c.hold()
		time.Sleep(100 * time.Second)
		want(299 * time.Second)
		c.resume()
		synctest.Wait()

		stop := c.AfterFunc(time.Second, func() { t.Error("a timer that was stopped has fired") })
		if !stop() || stop() {
			t.Error("stop of a waiting timer must be true once")
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		after := 100*time.Second + time.Hour
		// 1 s of a clock that loses 1 % takes 1.01010101 s.
		slow := after + 1_010_101_010*time.Nanosecond
		for i, want := range []time.Duration{100 * time.Second, slow, after + 200*time.Second} {
			if i >= len(fired) || fired[i] != want {
				t.Errorf("timers fired after %v, want number %d after %v", fired, i, want)
			}
		}
	})
}

// A skewed clock keeps its rate for years, and its timers are neither early nor late.
func TestSkewedClockNeverJumps(t *testing.T) {
	for _, ppm := range []int64{-500_000, -10_000, -1, 0, 1, 10_000, 500_000} {
		for _, hours := range []time.Duration{1, 6, 300, 100_000} {
			synctest.Test(t, func(t *testing.T) {
				c, start := newClock(), time.Now()
				c.skew(ppm)
				passed, want := hours*time.Hour, hours*time.Hour/1e6*time.Duration(1e6+ppm)
				time.Sleep(passed)
				if got := c.Mono(); got != want {
					t.Fatalf("%d ppm: after %v the clock shows %v, want %v", ppm, passed, got, want)
				}
				stop := c.AfterFunc(math.MaxInt64, func() { t.Errorf("%d ppm: the longest timer has fired", ppm) })
				defer stop()
				fired := make(chan time.Duration)
				c.AfterFunc(want, func() { fired <- time.Since(start) })
				if got := <-fired; got != 2*passed {
					t.Errorf("%d ppm: the timer fired after %v, want %v", ppm, got, 2*passed)
				}
			})
		}
	}
}
