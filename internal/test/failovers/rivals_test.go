package failovers

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// slowDialer is a network whose new connections can be delayed.
type slowDialer struct {
	chubby.Network
	delay atomic.Int64 // a time.Duration
}

func (d *slowDialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	select {
	case <-time.After(time.Duration(d.delay.Load())):
		return d.Network.Dial(ctx, addr)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// failOverWithSlowDial cuts off the Raft leader of three voters, and delays the first candidate's dials.
func failOverWithSlowDial(t *testing.T, roundTrip, dialDelay time.Duration) time.Duration {
	var dialers []*slowDialer
	c := newTestCell(t, 3, func(o *chubby.Options) {
		d := &slowDialer{Network: o.Network}
		o.Network, dialers = d, append(dialers, d)
	})
	c.Delay(roundTrip/2, roundTrip/2)
	time.Sleep(2 * time.Second) // The followers measure the round trip.
	leader, followers := c.roles()
	dialers[followers[0]].delay.Store(int64(dialDelay))
	c.Partition([]int{leader})
	return c.timeWrite(followers[1])
}

// When the pre-votes of two candidates cross, exactly one yields, so the other wins at its first attempt.
func TestCrossingCandidatesDoNotSplitVotes(t *testing.T) {
	// The first attempt takes 600 ms. Another attempt waits for raft's election timer.
	wantUsuallyAtMost(t, 640*time.Millisecond, func(t *testing.T) time.Duration {
		// The delay uses up the first candidate's head start.
		return failOverWithSlowDial(t, 40*time.Millisecond, 20*time.Millisecond)
	})
}

// A first candidate that cannot dial does not hold up the second candidate.
func TestCandidateThatCannotDialDoesNotDelayElection(t *testing.T) {
	wantUsuallyAtMost(t, 400*time.Millisecond, func(t *testing.T) time.Duration {
		return failOverWithSlowDial(t, 2*time.Millisecond, time.Hour)
	})
}

// A first candidate that reaches only one of the other voters does not hold up the rest.
func TestCandidateWithoutQuorumDoesNotDelayElection(t *testing.T) {
	wantUsuallyAtMost(t, 330*time.Millisecond, func(t *testing.T) time.Duration {
		c := newTestCell(t, 5)
		leader, followers := c.roles()
		for _, i := range followers[2:] {
			c.Cut(followers[0], i)
			c.Cut(i, followers[0])
		}
		c.Partition([]int{leader})
		return c.timeWrite(followers[1])
	})
}

// The only voter that can win is elected although it asks for a term that another candidate has begun.
func TestLongestLogWinsAfterMissingTerm(t *testing.T) {
	wantUsuallyAtMost(t, 3*time.Second, func(t *testing.T) time.Duration {
		c := newTestCell(t, 5)
		leader, followers := c.roles()
		longest, rest, term := followers[0], followers[1:], c.term(leader)
		c.Partition(rest)
		_, _ = c.Node(leader).Set(c.within(20*time.Millisecond), "/b", nil) // reaches only one follower
		c.Crash(leader)
		ahead := 0 // the first of the rest to begin a term
		for c.term(rest[ahead]) == term {
			time.Sleep(200 * time.Microsecond)
			ahead = (ahead + 1) % len(rest)
		}
		c.Partition(rest[:1], rest[1:2], rest[2:])
		c.Crash(rest[(ahead+1)%len(rest)]) // The quorum now needs every survivor.
		time.Sleep(5 * time.Second)
		c.Heal()
		return c.timeWrite(longest)
	})
}
