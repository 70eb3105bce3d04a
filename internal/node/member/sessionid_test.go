package member

import (
	"sync"
	"testing"
	"time"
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
