package chubbytest

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/chubbytest/internal/stacks"
)

// hangAfter is the real time without progress after which a simulation fails. A deadlock on a mutex
// cannot be mistaken for a slow machine, and is reported after a tenth of that.
const hangAfter = 30 * time.Second

// runInBubble calls f in a synctest bubble. It returns when f and its cleanups have, or when the
// simulation hangs. The goroutines of a bubble that hangs are abandoned, because Go cannot stop them.
func (s *simulation) runInBubble(t *testing.T, f func(*testing.T)) {
	done, bubble := make(chan struct{}), make(chan stacks.Bubble, 1)
	go func() {
		var finished atomic.Bool
		defer close(done)
		defer func() {
			// synctest panics if goroutines stay blocked after the test, as those of a dead process may.
			// The moment tells that panic from others, so its text does not matter.
			if v := recover(); v != nil && !finished.Load() {
				s.story.fail(fmt.Sprint("testing/synctest panics: ", v), "")
			}
		}()
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { finished.Store(true) })
			bubble <- stacks.CurrentBubble()
			f(t)
		})
	}()
	select {
	case b := <-bubble:
		s.watchProgress(b, done)
	case <-done:
	}
}

// watchProgress returns when done is closed, or after it has reported a hang. It counts its own looks
// instead of reading the clock, so that a suspended machine or a debugger does not fail the test.
func (s *simulation) watchProgress(b stacks.Bubble, done <-chan struct{}) {
	const looks = 30
	var last int64
	var stalled, deadlocked int
	for {
		select {
		case <-done:
			return
		case <-time.After(hangAfter / looks):
		}
		if now := s.progress.Load(); now != last {
			last, stalled, deadlocked = now, 0, 0
			continue
		}
		hang := b.FindHang()
		if stalled++; hang.Deadlock {
			deadlocked++
		}
		if stalled == looks || deadlocked == looks/10 {
			s.story.fail(describeHang(hang))
			return
		}
	}
}

func describeHang(h stacks.Hang) (problem, hint string) {
	if h.Deadlock && h.Stack.Calls("net/http.maybeDrainBody") {
		return "virtual time has stopped, because the body of an HTTP response was closed during a read",
			"That is fine in production, but net/http then waits for a sync.Mutex. Cancel the request instead; see docs/testing.md."
	}
	if h.Deadlock {
		return "virtual time has stopped, because a goroutine waits for a sync.Mutex" + h.Stack.Where(),
			"Unless this is a deadlock, the mutex is probably held across a Call or a call to the node. That is fine in production.\n" +
				"Make the field a sync.Locker, so that only the test needs a lock made of a channel; see docs/testing.md."
	}
	problem = "the simulation hangs"
	if h.State != "" {
		problem += fmt.Sprintf(", and a goroutine is in the state %q%s", h.State, h.Stack.Where())
	}
	return problem, "A goroutine may be spinning, or waiting for a sync.Mutex, a real socket or a channel that was made before setup.\n" +
		"Virtual time cannot advance meanwhile."
}
