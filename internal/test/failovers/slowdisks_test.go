package failovers

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// withShortLease sets a lease so short that slow responses cannot lengthen raft's timeouts.
func withShortLease(o *chubby.Options) { o.SessionLease = time.Second }

// A cell with a short lease that works on slow disks also replaces its Raft leader within a few terms.
func TestSlowDisksElectWithShortLease(t *testing.T) {
	wantUsuallyAtMost(t, 5, func(t *testing.T) uint64 {
		c := newTestCell(t, 3, withShortLease)
		c.slowDisks(150 * time.Millisecond)
		c.timeWrite(0)
		time.Sleep(2 * time.Second)
		leader, followers := c.roles()
		term := c.term(leader)
		c.Kill(leader)
		c.timeWrite(followers[0])
		return c.term(followers[0]) - term
	})
}

// The survivors elect a Raft leader although the quorum needs a voter with a slow disk.
func TestOneSlowDiskDoesNotPreventElection(t *testing.T) {
	for _, tc := range []struct {
		name                 string
		voters, slowFollower int
		lease, diskWrite     time.Duration
	}{
		{"first follower", 3, 0, time.Second, 300 * time.Millisecond},
		{"second follower", 3, 1, time.Second, 300 * time.Millisecond},
		{"four voters", 4, 2, 12 * time.Second, 500 * time.Millisecond},
	} {
		t.Run(tc.name, func(t *testing.T) {
			wantUsuallyAtMost(t, 12*time.Second, func(t *testing.T) time.Duration {
				c := newTestCell(t, tc.voters, func(o *chubby.Options) { o.SessionLease = tc.lease })
				leader, followers := c.roles()
				c.SlowDisk(followers[tc.slowFollower], tc.diskWrite)
				c.Kill(leader)
				return c.timeWrite(followers[0])
			})
		})
	}
}

// Elections that failed before a long partition do not delay the election after it.
func TestOldEmptyTermsDoNotDelayElection(t *testing.T) {
	wantUsuallyAtMost(t, 600*time.Millisecond, func(t *testing.T) time.Duration {
		c := newTestCell(t, 3, withShortLease)
		leader, followers := c.roles()
		a, b, term := followers[0], followers[1], c.term(leader)
		c.slowDisks(300 * time.Millisecond)
		c.Kill(leader)
		// A lucky election can succeed before the third term.
		for ctx := c.within(5 * time.Second); ctx.Err() == nil && min(c.term(a), c.term(b)) < term+3; {
			time.Sleep(10 * time.Millisecond)
		}
		c.Partition([]int{a}, []int{b})
		c.slowDisks(0)
		time.Sleep(10*time.Second + rand.N(4*time.Second))
		c.Heal()
		return c.timeWrite(a)
	})
}
