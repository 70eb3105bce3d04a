package readlease

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
)

// over calls f and returns how long the call took.
func over(t *testing.T, f func(context.Context) error) time.Duration {
	t.Helper()
	start := time.Now()
	if err := f(t.Context()); err != nil {
		t.Error(err)
	}
	return time.Since(start)
}

// A node that has allowed the Raft leader to serve reads locally for a time (a read lease) neither
// votes nor campaigns until that time is over.
func TestVotesWaitForPromisedLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := New(clock.Time())
		if d := over(t, tr.Wait); d != 0 {
			t.Errorf("a candidate waits %v for nothing", d)
		}
		if !tr.Promise(100*time.Millisecond, 1, 1) || !tr.Promise(50*time.Millisecond, 1, 2) {
			t.Fatal("no promise")
		}
		time.Sleep(30 * time.Millisecond)
		if !tr.Promise(100*time.Millisecond, 1, 3) {
			t.Fatal("no second promise")
		}
		vote := func(ctx context.Context) error {
			decided, err := tr.Vote(ctx)
			if err == nil {
				decided()
			}
			return err
		}
		if d := over(t, vote); d != 100*time.Millisecond {
			t.Errorf("a vote waited %v", d)
		}
		tr.Promise(100*time.Millisecond, 1, 4)
		if d := over(t, tr.Wait); d != 100*time.Millisecond {
			t.Errorf("a candidate waited %v", d)
		}
		tr.Promise(100*time.Millisecond, 1, 5)
		short, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, err := tr.Vote(short); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a vote whose candidate waits no longer: %v", err)
		}
		if over(t, tr.Wait); !tr.Promise(1, 1, 6) {
			t.Error("a vote that was given up is still being decided")
		}
	})
}

// A follower refuses to promise the Raft leader a pause in elections if it might break that
// promise, for example because it is already voting.
func TestVoterRefusesUnsafeReadLeases(t *testing.T) {
	// The promise is called a read lease. While no other Raft leader can be elected, the current
	// leader can serve reads without contacting a quorum.
	synctest.Test(t, func(t *testing.T) {
		tr := New(clock.Time())
		decided, err := tr.Vote(t.Context())
		if err != nil || tr.Promise(time.Millisecond, 1, 1) {
			t.Errorf("promised while a vote was decided, %v", err)
		}
		decided()
		if tr.Promise(Time(Max)+1, 2, 1) {
			t.Error("promised for longer than a restart waits")
		}
		if !tr.Promise(time.Millisecond, 2, 1) || tr.Promise(time.Millisecond, 1, 9) {
			t.Error("promised to a leader of the past")
		}
	})
}

// A follower that withholds its vote to protect the Raft leader's lease-based reads may vote again
// as soon as the leader releases the lease.
func TestFollowerMayVoteOnceLeaderGivesUpLatestReadLease(t *testing.T) {
	// While followers promise not to vote, the leader can serve reads without contacting a quorum.
	for _, c := range []struct {
		name        string
		term, round uint64
		ends        bool
	}{
		{"the newest round", 5, 7, true},
		{"a later round that asked nobody here", 5, 8, true},
		// Giving up an earlier lease does not end the promise.
		{"an earlier round", 5, 6, false},
		{"a leader of the past", 4, 100, false},
		{"a later leader", 6, 1, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr := New(clock.Time())
				tr.Promise(100*time.Millisecond, 5, 7)
				time.AfterFunc(10*time.Millisecond, func() { tr.Release(c.term, c.round) })
				want := 100 * time.Millisecond
				if c.ends {
					want = 10 * time.Millisecond
				}
				if d := over(t, tr.Wait); d != want {
					t.Errorf("waited %v, want %v", d, want)
				}
			})
		})
	}
}

// The Raft leader's read lease expires before the followers can elect a new leader, even if clocks
// run 1% fast or slow.
func TestPromiseOutlastsLeaseDespiteDrift(t *testing.T) {
	// During a read lease, the leader serves reads without contacting a quorum, and the followers
	// delay elections. The delay must stay below the heartbeat timeout, or it would slow down
	// failover.
	for _, heartbeat := range []time.Duration{20 * time.Millisecond, 50 * time.Millisecond, 200 * time.Millisecond, time.Minute} {
		lease := Lease(heartbeat)
		slow, fast := float64(lease)/0.99, float64(Time(lease))/1.01
		if lease > Max || slow >= fast || Time(lease) >= heartbeat {
			t.Errorf("heartbeat %v: lease %v, read lease %v", heartbeat, lease, Time(lease))
		}
	}
}
