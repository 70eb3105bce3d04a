//go:build unix

package supervisor

import (
	"syscall"
	"time"
)

// signalRelay makes sure that the program gets each signal from the holder only once. systemd
// signals all processes of a service when it stops it, and timeout(1) signals its command and then
// that command's process group. Many programs take a second SIGTERM as "exit at once".
//
// The guard is alone in its process group. So if it gets a signal directly, the signal was sent to
// all processes, and the program has it too.
type signalRelay struct {
	directAt    map[syscall.Signal]time.Duration // when a signal came directly, before the holder's order
	deliveredAt map[syscall.Signal]time.Duration // when the holder's last order for a signal was settled
	dueAt       map[syscall.Signal]time.Duration // when a signal that the holder ordered is to be sent
	groupAt     map[syscall.Signal]time.Duration // when the holder's whole process group got a signal
}

const (
	// directSignalWindow is how long after a direct signal the holder's order for it is a
	// duplicate.
	directSignalWindow = 2 * time.Second
	// forwardDelay is how long an ordered signal is held back, in case it also arrives directly.
	forwardDelay = 100 * time.Millisecond
	// duplicateSignalWindow is how long after one order from the holder the same order is dropped.
	duplicateSignalWindow = 500 * time.Millisecond
)

func newSignalRelay() *signalRelay {
	return &signalRelay{
		directAt:    make(map[syscall.Signal]time.Duration),
		deliveredAt: make(map[syscall.Signal]time.Duration),
		dueAt:       make(map[syscall.Signal]time.Duration),
		groupAt:     make(map[syscall.Signal]time.Duration),
	}
}

// recordDirect records a signal that the guard got directly, and cancels a pending forward of it.
func (r *signalRelay) recordDirect(s syscall.Signal, now time.Duration) {
	if _, ok := r.dueAt[s]; ok {
		delete(r.dueAt, s)
		r.deliveredAt[s] = now
	} else {
		r.directAt[s] = now
	}
}

// recordGroupSignal records that the holder's whole process group got a signal. It ignores a report
// just after a forward: no forward is left that it could belong to, so it would swallow a later signal.
func (r *signalRelay) recordGroupSignal(s syscall.Signal, now time.Duration) {
	if sent, ok := r.deliveredAt[s]; !ok || now-sent >= duplicateSignalWindow {
		r.groupAt[s] = now
	}
}

// takeGroupSignal reports whether the holder's process group has just had a signal that is due, and
// forgets that.
func (r *signalRelay) takeGroupSignal(s syscall.Signal, now time.Duration) bool {
	at, ok := r.groupAt[s]
	delete(r.groupAt, s)
	return ok && now-at < directSignalWindow
}

// scheduleForward schedules a signal that the holder ordered, unless it is a duplicate. The signal
// becomes due after wait, if it has not arrived directly by then.
func (r *signalRelay) scheduleForward(s syscall.Signal, now, wait time.Duration) {
	had, itself := r.directAt[s]
	sent, before := r.deliveredAt[s]
	delete(r.directAt, s)
	switch {
	case itself && now-had < directSignalWindow:
		r.deliveredAt[s] = now
	case before && now-sent < duplicateSignalWindow:
	default:
		if _, ok := r.dueAt[s]; !ok {
			r.dueAt[s] = now + wait
		}
	}
}

// nextDue returns a signal that is due to be sent. If none is, it returns 0 and the time to wait.
func (r *signalRelay) nextDue(now time.Duration) (s syscall.Signal, wait time.Duration) {
	wait = forwardDelay
	for s, at := range r.dueAt {
		if now >= at {
			delete(r.dueAt, s)
			r.deliveredAt[s] = now
			return s, 0
		}
		wait = min(wait, at-now)
	}
	return 0, wait
}
