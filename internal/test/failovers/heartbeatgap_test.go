package failovers

import (
	"testing"
	"time"
)

// One late heartbeat does not make the voters wait longer when the Raft leader dies soon afterwards.
func TestLateHeartbeatDoesNotDelayElection(t *testing.T) {
	wantUsuallyAtMost(t, 250*time.Millisecond, func(t *testing.T) time.Duration {
		c := newTestCell(t, 3)
		leader, followers := c.roles()
		// The Raft leader keeps its quorum, because only one follower's heartbeat is late.
		c.Cut(leader, followers[0])
		time.Sleep(140 * time.Millisecond)
		c.Heal()
		time.Sleep(time.Second)
		c.Partition([]int{leader})
		return c.timeWrite(followers[0])
	})
}
