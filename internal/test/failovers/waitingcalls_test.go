package failovers

import (
	"slices"
	"sync"
	"testing"
	"time"
)

// Writes that wait on a follower succeed about as soon as those that wait on the new Raft leader.
func TestWaitingWritesResumeWithNewRaftLeader(t *testing.T) {
	wantUsuallyAtMost(t, 50*time.Millisecond, func(t *testing.T) time.Duration {
		c := newTestCell(t, 3)
		leader, followers := c.roles()
		c.slowDisks(5 * time.Millisecond)
		c.Kill(leader)
		began, took := time.Now(), make([]time.Duration, 10)
		var wg sync.WaitGroup
		for i := range took {
			wg.Go(func() {
				if _, err := c.Node(followers[i%2]).Set(c.within(time.Minute), "/a", nil); err != nil {
					t.Error(err)
				}
				took[i] = time.Since(began)
			})
		}
		wg.Wait()
		return slices.Max(took) - slices.Min(took)
	})
}
