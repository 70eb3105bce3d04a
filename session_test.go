package chubby

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// inOne runs f on a cell of one in a bubble, on a clock that jumps.
func inOne(t *testing.T, f func(t *testing.T, n *Node, clock *hook.JumpClock)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		clock := &hook.JumpClock{Clock: clock.Time()}
		n, err := Open(Options{Hooks: &hook.Hooks{Clock: clock}})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		f(t, n, clock)
	})
}

// What the cell promises counts from when it was asked. The answer may be long on its way.
func TestLeaseCountsFromSending(t *testing.T) {
	inOne(t, func(t *testing.T, n *Node, clock *hook.JumpClock) {
		s, err := n.NewSession(t.Context(), SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // the keeper has looked at the clock
		asked := clock.Boot()
		clock.JumpAfterReading(2 * time.Second)
		if !n.sendKeepAlive([]*Session{s}, nil, time.Second) {
			t.Fatal("no answer")
		}
		if got := clock.Boot() - asked; got < 2*time.Second {
			t.Fatalf("the answer took %v", got)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if got := s.mu.validUntil - asked; got != s.lease {
			t.Errorf("valid for %v from asking, want %v", got, s.lease)
		}
	})
}

// A grant that comes while the session is in jeopardy is handed out when the session is saved, not before.
func TestGrantWaitsForSession(t *testing.T) {
	inOne(t, func(t *testing.T, n *Node, clock *hook.JumpClock) {
		s, err := n.NewSession(t.Context(), SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()     // the keeper sleeps
		clock.Jump(s.lease) // and it has not looked yet
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		held := &Lock{session: s, path: "/l", mode: Exclusive, generation: 1, seq: 1, done: make(chan struct{})}
		if _, err := s.hold(ctx, held); err == nil {
			t.Error("a lock is handed out in jeopardy")
		}
		l, err := s.hold(t.Context(), held)
		if err != nil || s.State() != SessionActive || l.Context().Err() != nil {
			t.Errorf("once the session is saved: %v, %v", err, s.State())
		}
	})
}

// Commands count whole milliseconds: a part of one must not become none, which would be no delay at all.
func TestRoundUp(t *testing.T) {
	for d, want := range map[time.Duration]uint64{0: 0, 1: 1, 900 * time.Microsecond: 1, time.Millisecond: 1, 1001 * time.Microsecond: 2, time.Minute: 60000} {
		if got := roundUp(d); got != want {
			t.Errorf("roundUp(%v) = %d, want %d", d, got, want)
		}
	}
}

// The answer that opens a session may be on its way while the cell begins anew. The session is not kept: another client may
// get its id in the new epoch.
func TestSessionOfLastEpochIsNotKept(t *testing.T) {
	c := newClient(nil, new(pace.Calls), terms{})
	c.newEpoch(5)
	if err := c.keep(&Session{id: 1, epoch: 4}); !errors.Is(err, ErrSessionExpired) {
		t.Errorf("a session of the last epoch: %v, want %v", err, ErrSessionExpired)
	}
	if err := c.keep(&Session{id: 2, epoch: 5}); err != nil {
		t.Errorf("a session of this epoch: %v", err)
	}
}

// A call that the member refuses leaves no place of its session taken.
func TestRefusedCallsUseUpNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		n, err := Open(Options{ID: "n0", Listen: "n0:1", Network: net.Host("n0")})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		c, err := Dial(t.Context(), DialOptions{Addrs: []string{"n0:1"}, Network: net.Host("client"), Insecure: true})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.terms.limits.Depth = 100 // the Client's own check would be the first
		var wg sync.WaitGroup
		for range 11 {
			for range 100 {
				wg.Go(func() {
					if _, err := c.Set(t.Context(), strings.Repeat("/a", 40), nil); !errors.Is(err, ErrBadPath) || errors.Is(err, ErrUncertain) {
						t.Errorf("got %v, want ErrBadPath", err)
					}
				})
			}
			wg.Wait()
		}
		if _, err := c.Set(t.Context(), "/a", nil); err != nil {
			t.Error(err)
		}
	})
}

// A machine sleeps for a lease. The context of a session without locks ends as promptly as that of a
// lock, although nobody asks it, and the saved session has a new one.
func TestSessionContextAfterAPause(t *testing.T) {
	inOne(t, func(t *testing.T, n *Node, clock *hook.JumpClock) {
		s, err := n.NewSession(t.Context(), SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * lockCheckLinger)
		alive := s.Context()
		synctest.Wait() // the keeper sleeps
		clock.Jump(s.lease)
		select {
		case <-alive.Done():
		case <-time.After(2 * lockCheckInterval):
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
