//go:build unix

package supervisor

import (
	"syscall"
	"testing"
	"time"
)

// The code that forwards signals from the "chubby lock" command to a user's program treats two
// nearly simultaneous SIGTERMs as one.
func TestRelayDeliversEachSignalOnce(t *testing.T) {
	const ms = time.Millisecond
	type event struct {
		at  time.Duration
		own bool // true if the watchdog and program get the signal; false if the lock holder does
	}
	for name, test := range map[string]struct {
		events []event
		want   int // how many signals the program gets, directly or forwarded
	}{
		"kill HOLDER":                      {[]event{{0, false}}, 1},
		"timeout":                          {[]event{{0, false}, {1 * ms, false}}, 1},
		"timeout on a busy machine":        {[]event{{0, false}, {300 * ms, false}}, 1},
		"systemd":                          {[]event{{0, false}, {1 * ms, true}}, 1},
		"systemd, the holder last":         {[]event{{0, true}, {900 * ms, false}}, 1},
		"systemd, twice":                   {[]event{{0, true}, {1 * ms, false}, {5000 * ms, false}, {5001 * ms, true}}, 2},
		"kill HOLDER, and again":           {[]event{{0, false}, {1000 * ms, false}}, 2},
		"kill GUARD":                       {[]event{{0, true}}, 1},
		"systemd, and then kill HOLDER":    {[]event{{0, true}, {1 * ms, false}, {1000 * ms, false}}, 2},
		"systemd without the holder, kill": {[]event{{0, true}, {5000 * ms, false}}, 2},
	} {
		r, got := newSignalRelay(), 0
		for now := time.Duration(0); now < 10*time.Second; now += ms {
			for _, e := range test.events {
				switch {
				case e.at != now:
				case e.own:
					got++
					r.recordDirect(syscall.SIGTERM, now)
				default:
					r.scheduleForward(syscall.SIGTERM, now, forwardDelay)
				}
			}
			for s, _ := r.nextDue(now); s != 0; s, _ = r.nextDue(now) {
				got++
			}
		}
		if got != test.want {
			t.Errorf("%s: the program gets %d, want %d", name, got, test.want)
		}
	}
}
