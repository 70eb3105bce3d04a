package failovers

import (
	"testing"
	"testing/synctest"
	"time"
)

// One term is enough although each write takes 1.2 s. On a real disk, a vote takes two flushes of 0.6 s.
func TestSlowDisksElectInOneTerm(t *testing.T) {
	skipUnlessSlow(t)
	for name, leave := range map[string]func(*testCell, int){"killed": (*testCell).Kill, "closed": (*testCell).Stop} {
		t.Run(name, func(t *testing.T) {
			var longer []uint64
			for range 20 {
				synctest.Test(t, func(t *testing.T) {
					c := newTestCell(t, 3)
					leader, followers := c.roles()
					term := c.term(leader)
					c.slowDisks(1200 * time.Millisecond)
					leave(c, leader)
					if c.timeWrite(followers[0]); c.term(followers[0]) > term+1 {
						longer = append(longer, c.term(followers[0])-term)
					}
				})
			}
			if len(longer) > 3 {
				t.Errorf("%d of 20 elections took several terms: %v", len(longer), longer)
			}
		})
	}
}

// A voter's disk hangs after it has promised its vote. Only the candidate has a log that can win, so
// it must ask again when another voter returns.
func TestCandidateDoesNotWaitForHangingVoter(t *testing.T) {
	wantUsuallyAtMost(t, 3*time.Second, func(t *testing.T) time.Duration {
		c := newTestCell(t, 5)
		leader, followers := c.roles()
		candidate, hanging, returning := followers[0], followers[1], followers[2]
		c.Kill(returning)
		c.Partition([]int{leader, candidate})
		_, _ = c.Node(leader).Set(c.within(50*time.Millisecond), "/b", nil) // It has no quorum.
		c.SlowDisk(hanging, 9*time.Second)
		c.Partition([]int{leader})
		time.Sleep(time.Second)
		began := time.Now()
		c.Restart(returning)
		c.timeWrite(candidate)
		return time.Since(began)
	})
}
