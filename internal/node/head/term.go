package head

import (
	"context"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Leader is what a Term asks of the Raft leader. Its methods do not block, and may be called concurrently.
type Leader interface {
	Root() *state.State
	// IsIdle reports whether Root has every command that Admit has allowed.
	IsIdle() bool
	// Stands reports whether the node still leads in the term.
	Stands() bool
	// Voters returns the voters without the witness, and whether Raft's configuration is certainly committed.
	Voters() (ids []string, isCommitted bool)
}

// Term keeps the promises of one term of a Raft leader within the horizon, and on its roll. With Join it is nil, and
// allows everything. It is safe for concurrent use.
type Term struct {
	lease  *Lease
	leader Leader
	number uint64
	ctx    context.Context // ends with the term
	roll   rollKeeper
}

// NewTerm returns nil if l is nil. The Raft leader calls Begin, and then Run.
func (l *Lease) NewTerm(ctx context.Context, number uint64, leader Leader) *Term {
	if l == nil {
		return nil
	}
	return &Term{lease: l, leader: leader, number: number, ctx: ctx, roll: rollKeeper{changed: make(chan struct{}, 1)}}
}

// Begin takes the promises of earlier terms from the state. Call it when the term's barrier is applied, and before the
// term serves anybody. It returns false if the term ends first.
func (t *Term) Begin() bool {
	if t == nil {
		return true
	}
	if !t.awaitRoll(t.countRoll) {
		return false
	}
	t.countPromises(func() bool { return true })
	return true
}

// Run counts the promises again while they may have ended. It returns when the term has ended.
func (t *Term) Run() {
	if t == nil {
		return
	}
	var rolling sync.WaitGroup
	defer rolling.Wait()
	rolling.Go(t.runRoll)
	l := t.lease
	for life.Sleep(t.ctx, recountTime) {
		t.countPromises(func() bool { return l.mu.promise.sum() > usualLease && t.leader.IsIdle() }) // The state lacks what is in flight.
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.promise = promise{}
}

// countPromises takes the term's promises from its state, if that is due.
func (t *Term) countPromises(isDue func() bool) {
	l := t.lease
	l.mu.Lock()
	defer l.mu.Unlock()
	if isDue() {
		lease, delay := t.leader.Root().LongestPromises()
		l.mu.promise = promise{millis(lease), millis(delay)}
	}
}

func millis(n uint64) time.Duration { return time.Duration(n) * time.Millisecond }

// IsCovered reports whether the horizon allows all that this term has admitted.
func (t *Term) IsCovered() bool {
	if t == nil {
		return true
	}
	l := t.lease
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.allowsLocked(l.mu.promise)
}

// AwaitCover holds a confirm round back until IsCovered, and with it all renewals, reads and expiries.
// The round then counts as an outage, whose time the sessions get back.
func (t *Term) AwaitCover() {
	if t.IsCovered() {
		return
	}
	l := t.lease
	life.Wake(l.due)
	for since := time.Now(); ; {
		l.mu.Lock()
		moved := l.mu.moved.Next()
		if t.ctx.Err() != nil || l.allowsLocked(l.mu.promise) {
			l.mu.waitsSince = time.Time{}
			l.mu.Unlock()
			return
		}
		l.mu.waitsSince = since
		l.mu.Unlock()
		select {
		case <-moved:
		case <-t.ctx.Done():
		}
	}
}

// Admit reports whether the horizon allows the lease or the lock-delay of a command. If not, only
// that command waits for the next renewal.
func (t *Term) Admit(raw []byte) bool {
	if t == nil {
		return true
	}
	l := t.lease
	lease, delay := command.Promises(raw)
	if !t.admitToRoll(raw, millis(lease), millis(delay)) {
		return false
	}
	if millis(lease) <= usualLease && delay == 0 {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	p := promise{max(l.mu.promise.lease, millis(lease)), max(l.mu.promise.delay, millis(delay))}
	l.wishLocked(p.sum())
	ok := l.allowsLocked(p)
	if ok {
		l.mu.promise = p
	}
	return ok
}
