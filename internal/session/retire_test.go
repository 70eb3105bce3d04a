package session

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// Retire refuses a lock whose session expired while the process was suspended, although no timer has run yet.
func TestRetireRefusesLockThatExpiredDuringPause(t *testing.T) {
	withFakeCell(t, func(t *testing.T, set *Set, _ *fakeCell) {
		defer set.CloseAll()
		s, err := set.Default(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		l, _, err := s.Acquire(t.Context(), LockRequest{Path: "/l", Mode: 1})
		if err != nil {
			t.Fatal(err)
		}
		held := l.Context()
		time.Sleep(2 * (testOptions.Lease + testOptions.Grace)) // The keeper does not run, as in a suspended process.
		if l.Retire(errors.New("too late")) || l.Retired() != nil {
			t.Error("Retire has accepted a lock that was gone")
		}
		if got := context.Cause(held); !errors.Is(got, fault.ErrLockLost) {
			t.Errorf("the context has ended with %v, want ErrLockLost", got)
		}
	})
}
