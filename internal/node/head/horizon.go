package head

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/clock"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/state"
)

// This file keeps the horizon, before which the head passes to no other cell; see steps 2 and 8 to 10 of the argument.

const (
	usualLease  = state.UsualLeaseMillis * time.Millisecond // also longer than any read lease or cache lease
	wishLasts   = 10 * time.Second
	recountTime = 10 * time.Second
	pausedAfter = time.Second // A new Raft leader may have to renew the head first, which is no news.
)

// promise has the longest lease and the longest lock-delay of a term.
type promise struct{ lease, delay time.Duration }

func (p promise) sum() time.Duration { return max(p.lease, usualLease) + p.delay }

// Lease is one incarnation's share in the lease. It is safe for concurrent use.
type Lease struct {
	due   chan struct{} // cap 1: wakes the Keeper
	clock clock.Clock
	roll  atomic.Pointer[Roll] // of the last term that this node has led; nil if there is none

	rolledAt atomic.Pointer[time.Time] // when roll last changed

	// See exits.go.
	exits       *Exits
	stamps      stamps
	isLastVoter atomic.Bool

	// See share.go.
	hasJoin  map[raft.ServerID]bool // of the present members that have responded
	company  atomic.Pointer[Company]
	renewals atomic.Uint64 // of the head as this node has last renewed it

	unreachable atomic.Pointer[error] // see TakeUnreachable
	mu          struct {
		sync.Mutex
		horizon        time.Duration // by Clock.Boot; no other cell begins before
		asked          moment        // of the Raft leader's last question
		lent           moment        // the horizon that this node's last renewal gives that leader
		promise        promise       // zero unless this node leads
		wish, wishedAt time.Duration
		waitsSince     time.Time // of the confirm round that waits for a renewal
		moved          life.Signal
	}
}

// NewLease returns a lease that allows nothing yet. setStamp is that of the node's lifeline.Holder, or nil without ReleaseOnCrash.
func NewLease(c clock.Clock, exits *Exits, setStamp func(uint64) bool) *Lease {
	l := &Lease{due: make(chan struct{}, 1), clock: c, exits: exits, hasJoin: make(map[raft.ServerID]bool)}
	l.stamps.setOnLifelines = setStamp
	return l
}

// begin is called before the write or the question that tells how much time is left. The result records that time.
func (l *Lease) begin() (extend func(left time.Duration)) {
	began := l.clock.Boot()
	return func(left time.Duration) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.mu.horizon = max(l.mu.horizon, began+left)
		l.mu.moved.Fire()
	}
}

// moment is a time by the Clock.Boot of a Raft leader.
type moment struct {
	Of raft.ServerID
	At time.Duration
}

// beginRenewal is begin for a write of the head. The result also records the time that lend passes on.
func (l *Lease) beginRenewal() (extend func(left time.Duration)) {
	extendOwn := l.begin()
	l.mu.Lock()
	defer l.mu.Unlock()
	asked := l.mu.asked
	return func(left time.Duration) {
		extendOwn(left)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.mu.lent = moment{asked.Of, asked.At + left}
	}
}

// lend notes a question of the Raft leader, and returns for how long after it this node's last renewal lasts.
func (l *Lease) lend(asked moment) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.asked = asked
	if l.mu.lent.Of != asked.Of { // The clocks of two nodes have nothing in common.
		return 0
	}
	return l.mu.lent.At - asked.At
}

// left returns the time until the horizon.
func (l *Lease) left() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.horizon - l.clock.Boot()
}

// allowsLocked reports whether p, if it is made now, ends before the horizon.
func (l *Lease) allowsLocked(p promise) bool { return l.clock.Boot()+p.sum() < l.mu.horizon }

// wanted returns the promise that the next renewal must leave room for.
func (l *Lease) wanted() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.wantedLocked()
}

func (l *Lease) wantedLocked() time.Duration {
	if l.clock.Boot()-l.mu.wishedAt > wishLasts {
		l.mu.wish = 0
	}
	return max(l.mu.promise.sum(), l.mu.wish)
}

// wish asks the next renewals to leave room for a promise.
func (l *Lease) wish(promise time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wishLocked(promise)
}

func (l *Lease) wishLocked(promise time.Duration) {
	if promise > l.wantedLocked() {
		life.Wake(l.due)
	}
	if promise >= l.mu.wish {
		l.mu.wish, l.mu.wishedAt = promise, l.clock.Boot()
	}
}

// Waits reports whether a quorum has confirmed this node as its leader, and only a renewal is missing.
// isPaused says that this has lasted for a while. l may be nil.
func (l *Lease) Waits() (waits, isPaused bool) {
	if l == nil {
		return false, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	waits = !l.mu.waitsSince.IsZero()
	return waits, waits && time.Since(l.mu.waitsSince) > pausedAfter
}

// NoteUnreachable records that the Raft leader cannot dial a replica that should join. l may be nil.
func (l *Lease) NoteUnreachable(id, addr string, err error) {
	if l != nil {
		l.unreachable.Store(new(fmt.Errorf("the Raft leader cannot reach %s at %s: %w", id, addr, err)))
	}
}

// TakeUnreachable returns the last such failure since its previous call, or nil. That replica may get the lease next.
func (l *Lease) TakeUnreachable() error {
	if err := l.unreachable.Swap(nil); err != nil {
		return *err
	}
	return nil
}
