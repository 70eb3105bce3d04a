package member

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// Ids of one node grow, however many are asked for at a moment, and whatever the clock does. That
// of a machine without a clock of its own starts in 1970.
func TestSessionIDs(t *testing.T) {
	for _, now := range []time.Time{time.Unix(0, 0), time.Unix(5, 0), time.Date(2026, 12, 22, 0, 0, 0, 0, time.UTC)} {
		var ids sessionIDs
		var mu sync.Mutex
		var wg sync.WaitGroup
		seen := make(map[uint64]bool)
		for range 20 {
			wg.Go(func() {
				last := uint64(0)
				for i := range 500 {
					id, err := ids.nextID(7, now.Add(time.Duration(i%2)*time.Hour))
					if err != nil || id <= last || id&(1<<slotBits-1) != 7 {
						t.Errorf("id %d after %d, %v", id, last, err)
						return
					}
					last = id
					mu.Lock()
					if seen[id] {
						t.Errorf("id %d twice", id)
					}
					seen[id] = true
					mu.Unlock()
				}
			})
		}
		wg.Wait()
		floor := uint64(1)<<62 | 7
		ids.raiseFloor(floor)
		if id, err := ids.nextID(7, now); err != nil || id <= floor || id&(1<<slotBits-1) != 7 {
			t.Errorf("id %d, %v, floor %d", id, err, floor)
		}
	}
}

// A node may get a new server id while a session already waits for its cell. The race detector checks this test.
func TestRenameBesideWaitingSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := connect(t, memnet.New().Host("n0"), Config{}, "n0")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var renaming sync.WaitGroup
		renaming.Go(func() { n.Rename("n0.renamed") })
		_, err := n.Establish(ctx, &command.Command{Kind: command.KindOpenSession})
		renaming.Wait()
		if !errors.Is(err, context.DeadlineExceeded) || n.Server() != "n0.renamed" {
			t.Errorf("got %v and the id %q, want a timeout and n0.renamed", err, n.Server())
		}
	})
}
