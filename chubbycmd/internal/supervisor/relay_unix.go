//go:build unix

package supervisor

import (
	"syscall"
	"time"
)

// relay passes signals from the holder to the program, each once. systemd sends them to all processes of a service when it stops one, and
// timeout(1) to its command and then to that one's group. To many programs a second SIGTERM means "at once".
//
// The guard gets what all get, and is in no group with others: so what it gets itself the program has, too.
type relay struct {
	had  map[syscall.Signal]time.Duration // when the program got one by itself that the holder has not passed on yet
	sent map[syscall.Signal]time.Duration // when the last one from the holder was dealt with
	due  map[syscall.Signal]time.Duration // when one from the holder is to be sent
}

const (
	relayLast  = 2 * time.Second        // the holder may be so much later than the others
	relayWait  = 100 * time.Millisecond // or earlier, and then the signal is on its way to us
	relayAgain = 500 * time.Millisecond // who means a second signal waits for so long
)

func newRelay() *relay {
	return &relay{make(map[syscall.Signal]time.Duration), make(map[syscall.Signal]time.Duration), make(map[syscall.Signal]time.Duration)}
}

// own takes note of a signal to this process.
func (r *relay) own(s syscall.Signal, now time.Duration) {
	if _, ok := r.due[s]; ok {
		delete(r.due, s)
		r.sent[s] = now
	} else {
		r.had[s] = now
	}
}

// order takes a signal from the holder. It waits for so long whether the signal comes here, too.
func (r *relay) order(s syscall.Signal, now, wait time.Duration) {
	had, itself := r.had[s]
	sent, before := r.sent[s]
	delete(r.had, s)
	switch {
	case itself && now-had < relayLast:
		r.sent[s] = now
	case before && now-sent < relayAgain:
	default:
		if _, ok := r.due[s]; !ok {
			r.due[s] = now + wait
		}
	}
}

// next gives a signal that is to be sent now, or else 0 and when to ask again.
func (r *relay) next(now time.Duration) (s syscall.Signal, wait time.Duration) {
	wait = relayWait
	for s, at := range r.due {
		if now >= at {
			delete(r.due, s)
			r.sent[s] = now
			return s, 0
		}
		wait = min(wait, at-now)
	}
	return 0, wait
}
