package failovers

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// Seven voters with slow disks nearly always replace a crashed Raft leader in one term.
func TestManySlowVotersElectInOneTerm(t *testing.T) {
	skipUnlessSlow(t)
	const voters, plays = 7, 56
	repeated := 0
	for play := range plays {
		synctest.Test(t, func(t *testing.T) {
			leader, follower := play%voters, (play+1)%voters
			c := newTestCell(t, voters, func(o *chubby.Options) { o.ReleaseOnCrash = true })
			c.Delay(time.Millisecond, 2*time.Millisecond)
			c.makeLeader(leader)
			term := c.term(follower)
			c.slowDisks(500 * time.Millisecond) // two flushes, as for a term or a vote
			c.Kill(leader)
			c.timeWrite(follower)
			time.Sleep(2 * time.Second)
			if c.term(follower) > term+1 {
				repeated++
			}
		})
	}
	if t.Logf("%d of %d failovers took several terms", repeated, plays); repeated > plays/7 {
		t.Fail()
	}
}

// A slow candidate asks all voters while it stores its own vote, but does not lead before that is stored.
func TestEarlyVotesDoNotCountBeforeOwnVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const voters, candidate = 5, 1 // Raft itself asks only n0 before the candidate's own vote.
		var armed atomic.Bool
		var writes [voters]atomic.Int32 // A node's first write is the term, and its second is the vote.
		voting, stored := make(chan struct{}), make(chan struct{})
		c := newTestCell(t, voters, func(o *chubby.Options) {
			i, next := nodeNumber(o.ID), o.Hooks.Storage
			o.Hooks.Storage = func(op string) error {
				if op == "vote" && armed.Load() && writes[i].Add(1) == 2 && i == candidate {
					close(voting)
					<-stored
				}
				return next(op)
			}
		})
		c.makeLeader(4)
		c.SlowDisk(candidate, 400*time.Millisecond)
		armed.Store(true)
		_ = c.Node(4).TransferLeadership(c.within(100*time.Millisecond), "n1") // This only starts the campaign.
		<-voting
		time.Sleep(50 * time.Millisecond)
		for i := range voters {
			if got := writes[i].Load(); got != 2 {
				t.Errorf("n%d has begun %d writes, want its term and its vote", i, got)
			}
			if c.Node(i).Status().LeaderID == "n1" {
				t.Errorf("n%d takes n1 for the Raft leader before n1 has stored its vote", i)
			}
		}
		close(stored)
		c.timeWrite(candidate)
	})
}

// Among five voters, the others do not wait for a candidate whose disk alone is slow, wherever it is listed.
func TestOneSlowCandidateDelaysNobody(t *testing.T) {
	for slow := range 4 {
		wantUsuallyAtMost(t, 1500*time.Millisecond, func(t *testing.T) time.Duration {
			c := newTestCell(t, 5)
			c.makeLeader(4)
			c.SlowDisk(slow, 3*time.Second)
			c.Kill(4)
			return c.timeWrite((slow + 1) % 4)
		})
	}
}

// Among five voters, a candidate whose disk alone is slow can lose. As the winner it would delay every write.
func TestOneSlowCandidateDoesNotAlwaysWin(t *testing.T) {
	skipUnlessSlow(t)
	for wins, losses := 0, 0; losses < 5; {
		synctest.Test(t, func(t *testing.T) {
			c := newTestCell(t, 5)
			c.makeLeader(4)
			c.Delay(6*time.Millisecond, 6*time.Millisecond)
			c.SlowDisk(1, 160*time.Millisecond)
			c.Kill(4)
			if c.timeWrite(1); c.Index(c.Leader()) == 1 {
				wins++
			} else {
				losses++
			}
		})
		if wins == 40 {
			t.Fatalf("the slow disk won %d of %d elections", wins, wins+losses)
		}
	}
}

// Of three voters, the one with a fast disk does not give up a slow candidate just before that candidate wins.
func TestFastVoterAwaitsSlowCandidate(t *testing.T) {
	wantUsuallyAtMost(t, 3500*time.Millisecond, func(t *testing.T) time.Duration {
		c := newTestCell(t, 3)
		c.makeLeader(0)
		c.Delay(5*time.Millisecond, 5*time.Millisecond)
		c.SlowDisk(1, 450*time.Millisecond)
		c.Kill(0)
		return c.timeWrite(2)
	})
}
