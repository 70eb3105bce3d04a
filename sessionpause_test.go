package chubby

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/hook"
)

// A machine sleeps for a lease. The context of a session without locks ends as promptly as that of a
// lock, although nobody asks it, and the saved session has a new one.
func TestSessionContextAfterAPause(t *testing.T) {
	inOne(t, func(t *testing.T, n *Node, clock *hook.JumpClock) {
		s, err := n.NewSession(t.Context(), SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * keeperLinger)
		alive := s.Context()
		synctest.Wait() // the keeper sleeps
		clock.Jump(s.lease)
		select {
		case <-alive.Done():
		case <-time.After(2 * keeperTick):
			t.Fatal("the context has outlived the lease")
		}
		for state := range s.States(t.Context()) {
			if state == SessionActive {
				break
			}
		}
		if alive.Err() == nil || s.Context().Err() != nil {
			t.Errorf("after the session was saved: old context %v, new context %v", alive.Err(), s.Context().Err())
		}
	})
}
