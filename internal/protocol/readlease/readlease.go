// Package readlease implements read leases. A voter promises the cell leader to help elect no other leader for a short time. While a
// majority has promised, the leader answers reads from memory, and lets other members do the same.
package readlease

import (
	"context"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
)

// Max bounds read leases, whatever the heartbeat is.
const Max = 150 * time.Millisecond

// Lease is how long reads may be answered from memory, counted from before a majority was asked for its promise. It is shorter
// than a follower takes to miss a dead leader, so that votes hardly ever wait.
func Lease(heartbeat time.Duration) time.Duration { return min(heartbeat*3/4, Max) }

// Time is how long a voter keeps the promise that backs such a lease, counted from when it gives it: longer by more than two
// clocks can differ that are each within 1 % of real time.
func Time(lease time.Duration) time.Duration { return lease + lease/32 + time.Millisecond }

// Voter is this node's promise. While it holds, votes wait: those that others ask of this node are kept from its raft, and those
// that it asks of others are not sent. To raft that is a slow network. It is safe for concurrent use; the argument is in
// argument.go.
type Voter struct {
	clock clock.Clock
	mu    struct {
		sync.Mutex
		until time.Duration // Clock.Boot
		term  uint64        // of the leader that it was promised last
		round uint64        // of that leader, the newest that it backs
		votes int           // that raft has been asked for and has not answered
		ended chan struct{} // closed when the read lease is ended before its time; nil = nobody waits
	}
}

// New makes one that has promised nothing.
func New(c clock.Clock) *Voter { return &Voter{clock: c} }

// Promise begins or extends the read lease, for the leader of a term and one of its rounds. It reports false if it cannot, because a
// vote is being decided or that leader is one of the past. Whoever asked must be told raft's term as it is after the promise: a
// vote that was given earlier shows in it.
func (t *Voter) Promise(d time.Duration, term, round uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.votes > 0 || d > Time(Max) || term < t.mu.term {
		return false
	}
	if term > t.mu.term {
		t.mu.term, t.mu.round = term, 0
	}
	t.mu.round = max(t.mu.round, round)
	t.mu.until = max(t.mu.until, t.clock.Boot()+d)
	return true
}

// Release ends the read lease on the word of the leader of a term, which will use none of its rounds up to the given one any more.
// What a later round was promised stands. So does what a later leader was.
func (t *Voter) Release(term, round uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if term < t.mu.term || term == t.mu.term && round < t.mu.round {
		return
	}
	t.mu.until = 0
	if t.mu.ended != nil {
		close(t.mu.ended)
		t.mu.ended = nil
	}
}

// Wait waits for the end of the read lease.
func (t *Voter) Wait(ctx context.Context) error {
	return t.wait(ctx, func() {})
}

// Vote waits for the end of the read lease, and keeps another one from beginning until decided is called.
func (t *Voter) Vote(ctx context.Context) (decided func(), err error) {
	err = t.wait(ctx, func() { t.mu.votes++ })
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.mu.votes--
	}, err
}

// wait calls over, with mu held, at a moment when there is no read lease.
func (t *Voter) wait(ctx context.Context, over func()) error {
	for {
		t.mu.Lock()
		left := t.mu.until - t.clock.Boot()
		if left <= 0 {
			over()
			t.mu.Unlock()
			return nil
		}
		if t.mu.ended == nil {
			t.mu.ended = make(chan struct{})
		}
		ended := t.mu.ended
		t.mu.Unlock()
		passed := make(chan struct{})
		stop := t.clock.AfterFunc(left, func() { close(passed) })
		select {
		case <-passed:
		case <-ended:
			stop()
		case <-ctx.Done():
			stop()
			return ctx.Err()
		}
	}
}
