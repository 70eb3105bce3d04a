package head

import (
	"context"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/state"
)

// Leader is what a Term asks of the Raft leader. Its methods do not block, and may be called concurrently.
type Leader interface {
	Root() *state.State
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
	open   openPledges
}

// NewTerm returns nil if l is nil. The Raft leader calls Begin, and then Run.
func (l *Lease) NewTerm(ctx context.Context, number uint64, leader Leader) *Term {
	if l == nil {
		return nil
	}
	return &Term{
		lease: l, leader: leader, number: number, ctx: ctx,
		roll: rollKeeper{changed: make(chan struct{}, 1)},
		open: openPledges{counts: make(map[pledge]int)},
	}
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
	t.lease.mu.Lock()
	defer t.lease.mu.Unlock()
	t.lease.mu.promise = t.statePromise()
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
		t.lowerPromise()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.promise = promise{}
}

// lowerPromise takes the term's promise from its state again, and from the commands in flight.
func (t *Term) lowerPromise() {
	l := t.lease
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.promise.sum() <= usualLease {
		return
	}
	open := t.open.list()
	lower := t.statePromise()
	for _, p := range open { // Only Admit may raise the promise, because it asks the horizon.
		lower.lease = max(lower.lease, min(p.lease, l.mu.promise.lease))
		lower.delay = max(lower.delay, min(p.delay, l.mu.promise.delay))
	}
	l.mu.promise = lower
}

func (t *Term) statePromise() promise {
	lease, delay := t.leader.Root().LongestPromises()
	return promise{millis(lease), millis(delay)}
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
// that command waits for the next renewal. Either way, Admit adds the command's promise to the
// pledges of its entry, which the caller must pass to Settle.
func (t *Term) Admit(raw []byte, pledges *Pledges) bool {
	if t == nil {
		return true
	}
	asked := pledgeOf(raw)
	if asked == (pledge{}) {
		return true
	}
	t.open.add(asked, 1) // This comes first, so that no count can undo what the following lines raise.
	*pledges = append(*pledges, asked)
	if !t.admitToRoll(asked) {
		return false
	}
	if asked.lease <= usualLease && asked.delay == 0 {
		return true
	}
	l := t.lease
	l.mu.Lock()
	defer l.mu.Unlock()
	p := promise{max(l.mu.promise.lease, asked.lease), max(l.mu.promise.delay, asked.delay)}
	l.wishLocked(p.sum())
	ok := l.allowsLocked(p)
	if ok {
		l.mu.promise = p
	}
	return ok
}
