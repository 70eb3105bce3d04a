package clock

import "time"

// Holder is a Clock for the holder of a lease. Its times, and those of its Alarms, are readings of
// Boot. Mono and the timers stop during a suspend, so they are set apart in Stopwatch, whose readings
// have another type. Code that compares the two time bases does not compile.
type Holder struct{ clock Clock }

// ForHolder returns c as a Holder.
func ForHolder(c Clock) Holder { return Holder{c} }

// Boot is [Clock.Boot].
func (h Holder) Boot() time.Duration { return h.clock.Boot() }

// Stopwatch returns the clock for waits that decide nothing about a lease.
func (h Holder) Stopwatch() Stopwatch { return Stopwatch(h) }

// NewAlarm returns an Alarm that is not set.
func (h Holder) NewAlarm() *Alarm {
	return &Alarm{clock: h.clock, rings: make(chan time.Duration, 1)}
}

// Alarm wakes the one goroutine that owns it at a time of Boot.
//
// Timers stop during a suspend, so a suspend after Set delays the ring, by at most the time that was
// left. An owner that must notice a suspend soon sets near times. A suspend before Set has no effect.
type Alarm struct {
	clock Clock
	rings chan time.Duration
	stop  func() bool // stops the latest timer; nil before the first Set
}

// Set replaces the alarm's time. It never keeps the running timer, even for the same time, because
// that timer is late if the machine was suspended since it started.
func (a *Alarm) Set(at time.Duration) {
	a.Stop()
	now := a.clock.Boot()
	due := max(at, now)
	a.stop = a.clock.AfterFunc(due-now, func() {
		select {
		case a.rings <- due:
		default: // an earlier ring will wake the owner
		}
	})
}

// Rings delivers the time at which the alarm was due. Set and Stop do not take back a ring, so the
// owner must read the clock when it wakes.
func (a *Alarm) Rings() <-chan time.Duration { return a.rings }

// Stop stops the alarm's timer.
func (a *Alarm) Stop() {
	if a.stop != nil {
		a.stop()
	}
}

// Stopwatch measures the time during which the machine is not suspended.
type Stopwatch struct{ clock Clock }

// MonoTime is a reading of a Stopwatch.
type MonoTime time.Duration

// Now is [Clock.Mono].
func (s Stopwatch) Now() MonoTime { return MonoTime(s.clock.Mono()) }

// AfterFunc is [Clock.AfterFunc].
func (s Stopwatch) AfterFunc(d time.Duration, f func()) (stop func() bool) {
	return s.clock.AfterFunc(d, f)
}
