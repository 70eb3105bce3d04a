package chubby

import (
	"math"
	"testing"
	"time"
)

// The schedule of one session with a lease of 12 s, step by step. Nothing here sleeps.
func TestSchedule(t *testing.T) {
	const lease, heartbeat = 12 * time.Second, 100 * time.Millisecond
	k := newSchedule(heartbeat)
	k.random = func(time.Duration) time.Duration { return 0 }
	step := func(what string, now time.Duration, o outlook, want care) {
		t.Helper()
		if got := k.next(now, o); got != want {
			t.Errorf("%s: %+v, want %+v", what, got, want)
		}
	}
	answered := func(now, sent time.Duration, all, ok bool, due time.Duration) {
		t.Helper()
		k.answered(now, sent, all, ok)
		if k.due != due || k.sending {
			t.Errorf("answered at %v: the next is due at %v, want %v", now, k.due, due)
		}
	}
	patience := func(want time.Duration) {
		t.Helper()
		if got := k.patience(); got != want {
			t.Errorf("it waits %v for an answer, want %v", got, want)
		}
	}
	const s = time.Second
	step("no session", 0, outlook{end: math.MaxInt64}, care{all: true, look: 0})
	step("the first", 1*s, outlook{lease: lease, end: 13 * s}, care{send: true, all: true, look: 6 * s})
	step("one at a time", 2*s, outlook{lease: lease, end: 13 * s, grants: true}, care{all: true, look: 7 * s})
	answered(2*s, 1*s, true, true, 4*s) // three quarters of a third of the lease, from sending
	patience(2 * s)                     // twice as long as the last one took
	step("nothing to do", 2*s, outlook{lease: lease, end: 13 * s}, care{look: 4 * s})
	step("a lock", 2*s, outlook{lease: lease, end: 13 * s, locks: true}, care{watchful: true, look: 2*s + keeperTick})
	step("unlocked", 2*s+heartbeat, outlook{lease: lease, end: 13 * s}, care{watchful: true, look: 2*s + heartbeat + keeperTick})
	step("for long", 3*s, outlook{lease: lease, end: 13 * s}, care{look: 4 * s})
	step("a grant to acknowledge", 3*s, outlook{lease: lease, end: 13 * s, grants: true}, care{send: true, look: 8 * s})
	answered(3*s, 3*s, false, true, 4*s) // which renewed nothing
	step("due", 4*s, outlook{lease: lease, end: 13 * s}, care{send: true, all: true, look: 9 * s})
	// Failures are repeated at intervals that double up to a twelfth of the lease.
	for now, pause := 5*s, heartbeat/2; pause <= 4*s; pause *= 2 {
		answered(now, 4*s, true, false, now+min(pause, lease/retriesByLease)*3/4)
		now = k.due
		step("again", now, outlook{lease: lease, end: math.MaxInt64}, care{send: true, all: true, look: now + keeperIdle})
	}
	patience(lease / keepsByLease) // the line may be slow
	answered(20*s, 20*s, true, true, 23*s)
	patience(lease / 10)
	step("a session with a short lease", 20*s, outlook{lease: s, end: 21 * s}, care{look: 20*s + s/keepsByLease})
	step("its end", 20*s, outlook{lease: s, end: 20*s + 1}, care{look: 20*s + 1})
}
