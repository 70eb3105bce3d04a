package failovers

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// One term is enough although each write takes 1.2 s. On a real disk, a vote takes two flushes of 0.6 s.
func TestSlowDisksElectInOneTerm(t *testing.T) {
	formerPair := func(o *chubby.Options) { o.Witness = storeClient{store: new(store)} } // Beside three nodes, it has no vote.
	for name, tc := range map[string]struct {
		leave func(*testCell, int)
		opts  []func(*chubby.Options)
	}{
		"killed":         {leave: (*testCell).Kill},
		"closed":         {leave: (*testCell).Stop},
		"unused witness": {leave: (*testCell).Kill, opts: []func(*chubby.Options){formerPair}},
	} {
		t.Run(name, func(t *testing.T) {
			wantUsuallyAtMost(t, 1, func(t *testing.T) uint64 {
				c := newTestCell(t, 3, tc.opts...)
				leader, followers := c.roles()
				term := c.term(leader)
				c.slowDisks(1200 * time.Millisecond)
				tc.leave(c, leader)
				c.timeWrite(followers[0])
				return c.term(followers[0]) - term
			})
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
