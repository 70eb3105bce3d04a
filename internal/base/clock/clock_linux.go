package clock

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

func systemClock() Clock {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_REALTIME, &ts); err != nil {
		return Time()
	}
	// A bubble's time starts in the year 2000. Ours and the kernel's agree to within microseconds otherwise.
	if d := time.Since(time.Unix(ts.Unix())); d < -time.Hour || d > time.Hour {
		return Time()
	}
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		return Time()
	}
	return newBootClock(readBoot)
}

func readBoot() time.Duration {
	var ts unix.Timespec
	// It worked in systemClock, and fails only for a bad clock id or pointer.
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts)
	return time.Duration(ts.Nano())
}

// bootClock has CLOCK_BOOTTIME for Boot. Reading that is a system call, which would be most of a cached Get, so it is read
// again only when it may have moved against the monotonic clock. It does while the machine sleeps, and then the time of day
// moves as far, because the kernel adds the sleep to both before any process runs. Who sets the time of day moves it alone,
// and that costs one more reading; only who sets it back by the very length of a sleep, before anybody looks, hides that. A
// sleep of less than wobble is not seen either, and the two readings are taken less than a tenth of it apart: leases have
// margins of 200 ms and more.
type bootClock struct {
	timeClock
	read  func() time.Duration
	day   time.Time // at the start, without its monotonic reading
	known atomic.Pointer[offsets]
}

const wobble = time.Millisecond

// offsets are how far two clocks are ahead of the monotonic one.
type offsets struct{ day, boot time.Duration }

func newBootClock(read func() time.Duration) *bootClock {
	now := time.Now()
	return &bootClock{timeClock: timeClock{now}, read: read, day: now.Round(0)}
}

func (c *bootClock) Boot() time.Duration {
	now := time.Now()
	mono := now.Sub(c.start)
	day := now.Round(0).Sub(c.day) - mono
	if k := c.known.Load(); k != nil && (day-k.day).Abs() < wobble {
		return mono + k.boot
	}
	boot := c.read()
	if time.Since(now) < wobble/10 {
		c.known.Store(&offsets{day, boot - mono})
	}
	return boot
}
