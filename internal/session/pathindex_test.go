package session

import (
	"slices"
	"testing"
)

// A pathIndex yields only the values of the given path, and forgets a path with its last value.
func TestPathIndexKeepsPathsApart(t *testing.T) {
	for _, values := range [][]int{{1, 2, 3}, {3, 2, 1}, {2, 1, 3}} {
		var x pathIndex[int]
		x.add("/other", 9)
		for _, v := range values {
			x.add("/l", v)
		}
		for want := []int{1, 2, 3}; len(want) > 0; want = want[1:] {
			if got := slices.Sorted(x.valuesAt("/l")); !slices.Equal(got, want) {
				t.Errorf("added %v: got %v, want %v", values, got, want)
			}
			x.remove("/l", want[0])
		}
		if len(x.paths) != 1 {
			t.Errorf("added %v: %v is left, want only /other", values, x.paths)
		}
	}
}

// Indexing an uncontended lock allocates nothing.
func TestPathIndexAllocatesNothingForOneValue(t *testing.T) {
	var x pathIndex[int]
	if n := testing.AllocsPerRun(100, func() { x.add("/l", 1); x.remove("/l", 1) }); n != 0 {
		t.Errorf("%v allocations, want 0", n)
	}
}

// FirstWaiter finds the call that has taken over the number of a refused call, and only at its path.
func TestFirstWaiterFollowsReusedNumber(t *testing.T) {
	withFakeCell(t, func(t *testing.T, set *Set, _ *fakeCell) {
		for _, path := range []string{"/l", "/other"} {
			o := owner{session: 1, seq: 7}
			refused, next := waiter{"/l", make(chan uint64)}, waiter{path, make(chan uint64)}
			set.addWaiter(o, refused)
			set.addWaiter(o, next)
			set.removeWaiter(o, refused)
			if _, seq := set.FirstWaiter(path, 0); seq != o.seq {
				t.Errorf("the first waiter at %s is %d, want %d", path, seq, o.seq)
			}
			set.removeWaiter(o, next)
			if left := set.mu.waitersAt.paths; len(left) > 0 {
				t.Errorf("the index still has %v", left)
			}
		}
	})
}

// A session indexes a lock for exactly as long as it holds the lock.
func TestSessionIndexesOnlyHeldLocks(t *testing.T) {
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
		held := len(s.mu.locksAt.paths)
		l.UnlockBriefly(t.Context())
		if left := len(s.mu.locksAt.paths); held != 1 || left != 0 {
			t.Errorf("%d paths before Unlock and %d after it, want 1 and 0", held, left)
		}
	})
}

// FirstWaiter finds the oldest of a session's waiting calls, in whichever order they were indexed.
func TestFirstWaiterIsOldestCallOfSession(t *testing.T) {
	for _, order := range [][]uint64{{1, 2, 3}, {3, 2, 1}} {
		withFakeCell(t, func(t *testing.T, set *Set, _ *fakeCell) {
			for _, seq := range order {
				set.addWaiter(owner{session: 7, seq: seq}, waiter{path: "/l"})
			}
			if session, seq := set.FirstWaiter("/l", 0); session != 7 || seq != 1 {
				t.Errorf("order %v: got call %d of session %d, want call 1 of session 7", order, seq, session)
			}
		})
	}
}
