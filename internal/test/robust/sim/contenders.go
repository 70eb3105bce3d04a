package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
)

// In a fleet with a mirror, each replica and each remote client competes for a lock with the default options. Half of
// the fleets have a second lock, with long leases and lock-delays. A holder releases its lock only after a write has
// succeeded, so it stays for as long as it may when its cell is cut off, paused or dead.

const (
	usualLockPath = "/locks/usual"
	longLockPath  = "/locks/long"

	// excusedOverlap must occur in a long run, because it shows that the contenders would notice any other overlap.
	excusedOverlap = "two holders, as documented"

	// grantSaveTime is how long a cell with Join needs to save a grant: a second, and the calls of the store.
	grantSaveTime = 1250 * time.Millisecond
)

// lockTerms are the lease and the lock-delay of a contender.
type lockTerms struct{ lease, delay time.Duration }

var usualTerms = lockTerms{lease: defaultLease}

// hold is one grant to a contender. The mutex of contenders guards the fields that change.
type hold struct {
	lock      *chubby.Lock
	link      *link // of the holder's process
	terms     lockTerms
	grantedAt time.Time
	workedAt  time.Time // when the holder last relied on the grant; zero if it never has
	released  bool
	isExcused bool // another cell need not know this grant
}

func (h *hold) mayWork() bool {
	return !h.released && !h.link.dead.Load() && h.lock.Context().Err() == nil
}

// contenders is the resource that the locks protect. It is safe for concurrent use.
type contenders struct {
	fleet   *fleet
	stopped context.Context
	stop    context.CancelFunc

	mu        sync.Mutex
	rng       *rand.Rand
	terms     lockTerms       // of the next attempts at longLockPath
	termsLast context.Context // until the terms change, which ends the waiting attempts
	endTerms  context.CancelFunc
	longest   lockTerms        // of all attempts so far
	last      map[string]*hold // by path: the hold that has worked last
	excuses   func(*hold) bool // nil unless the docs allow an overlap now
}

func newContenders(f *fleet, seed uint64) *contenders {
	c := &contenders{fleet: f, rng: rand.New(rand.NewPCG(seed, 91)), last: make(map[string]*hold)}
	c.terms, c.longest = usualTerms, usualTerms
	c.stopped, c.stop = context.WithCancel(context.Background())
	c.termsLast, c.endTerms = context.WithCancel(c.stopped)
	return c
}

// changeTerms draws new options for longLockPath, if the fleet has long locks.
func (f *fleet) changeTerms() {
	if !f.config.longLocks {
		return
	}
	terms := lockTerms{
		lease: pick(f.rng, defaultLease, defaultLease+upTo(f.rng, 30*time.Second), defaultLease+upTo(f.rng, 80*time.Second)),
		delay: pick(f.rng, 0, upTo(f.rng, 20*time.Second), upTo(f.rng, time.Minute)),
	}
	terms = lockTerms{terms.lease.Round(time.Second), terms.delay.Round(time.Second)}
	f.logf("%s now has a lease of %v and a lock-delay of %v", longLockPath, terms.lease, terms.delay)
	f.mirror.contenders.setTerms(terms)
}

// setTerms ends the waiting attempts at longLockPath. The next ones have these terms.
func (c *contenders) setTerms(terms lockTerms) {
	c.noteTerms(terms)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endTerms()
	c.termsLast, c.endTerms = context.WithCancel(c.stopped)
	c.terms = terms
}

// noteTerms is called before the first attempt with these terms.
func (c *contenders) noteTerms(terms lockTerms) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.longest = lockTerms{max(c.longest.lease, terms.lease), max(c.longest.delay, terms.delay)}
}

func (c *contenders) longestTerms() lockTerms {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longest
}

// excuse allows the next cell to ignore the present and future grants that excuses selects. nil ends that for future grants.
func (c *contenders) excuse(excuses func(*hold) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.excuses = excuses
	for _, h := range c.last {
		h.isExcused = h.isExcused || excuses != nil && excuses(h)
	}
}

func everyHold(*hold) bool { return true }

// unsavedHolds selects the grants that a cell with Join need not have saved by now, although its store works.
func unsavedHolds() func(*hold) bool {
	saved := time.Now().Add(-grantSaveTime)
	return func(h *hold) bool { return h.terms != usualTerms && h.grantedAt.After(saved) }
}

// untilStopped returns a context that also ends when the contenders are stopped.
func (c *contenders) untilStopped(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(c.stopped, cancel)
	return ctx, func() { stop(); cancel() }
}

// run competes for the locks through one client, until ctx ends or the contenders are stopped.
func (c *contenders) run(ctx context.Context, client *chubby.Client, l *link) {
	ctx, cancel := c.untilStopped(ctx)
	defer cancel()
	var each sync.WaitGroup
	defer each.Wait()
	paths := []string{usualLockPath}
	if c.fleet.config.longLocks {
		paths = append(paths, longLockPath)
	}
	for _, path := range paths {
		each.Go(func() {
			for c.fleet.awaitResume(ctx); ctx.Err() == nil && c.stopped.Err() == nil; c.fleet.awaitResume(ctx) {
				pause(ctx, c.attempt(ctx, client, l, path))
			}
		})
	}
}

// attempt waits for a lock in a session of its own, and holds it. It returns the pause before the next attempt, which
// is short after a failure, so that a new cell is asked for each lock at once.
func (c *contenders) attempt(ctx context.Context, client *chubby.Client, l *link, path string) time.Duration {
	replicas := time.Duration(len(c.fleet.replicas()) + 1)
	c.mu.Lock()
	terms, length, rest := usualTerms, upTo(c.rng, 15*time.Second), upTo(c.rng, 2*replicas*time.Second)
	waiting, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if path == longLockPath {
		terms = c.terms
		defer context.AfterFunc(c.termsLast, cancel)()
	}
	c.mu.Unlock()
	s, err := client.NewSession(waiting, chubby.SessionOptions{Lease: terms.lease})
	if err != nil {
		return 250 * time.Millisecond
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = s.Close(closing) // Otherwise the session expires.
	}()
	lock, err := s.Lock(waiting, path, chubby.LockDelay(terms.delay))
	if err != nil {
		return 250 * time.Millisecond
	}
	c.keep(ctx, client, &hold{lock: lock, link: l, terms: terms, grantedAt: time.Now()}, length)
	return rest
}

// keep works under a lock for at least the given time, and then until a write succeeds or the lock is lost for good.
func (c *contenders) keep(ctx context.Context, client *chubby.Client, h *hold, length time.Duration) {
	var finishing sync.WaitGroup
	defer finishing.Wait()
	held, finish := context.WithCancel(ctx)
	defer finish()
	finishing.Go(func() {
		for pause(held, length); held.Err() == nil; pause(held, time.Second) {
			if _, err := client.Set(held, h.lock.Path()+"-result", nil); err == nil {
				finish()
			}
		}
	})
	c.workUntil(held, h)
}

// workUntil works under a lock until ctx ends or the lock is lost for good. The caller then releases the lock.
func (c *contenders) workUntil(ctx context.Context, h *hold) {
	for ; ctx.Err() == nil && h.lock.GoneReason() == nil; pause(ctx, 200*time.Millisecond) {
		c.work(h)
	}
	c.noteRelease(h)
}

// workOnce works under a lock that the caller releases at once.
func (c *contenders) workOnce(h *hold) {
	c.work(h)
	c.noteRelease(h)
}

func (c *contenders) noteRelease(h *hold) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h.released = h.lock.GoneReason() == nil && !h.link.dead.Load()
}

// work uses the resource if h may, and checks h against the previous user.
func (c *contenders) work(h *hold) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !h.mayWork() {
		return
	}
	path := h.lock.Path()
	last := c.last[path]
	c.last[path], h.workedAt = h, time.Now()
	h.isExcused = h.isExcused || c.excuses != nil && c.excuses(h)
	if last == nil || last == h {
		return
	}
	older, newer := last, h
	if h.lock.Sequencer().Compare(last.lock.Sequencer()) < 0 {
		older, newer = h, last
	}
	f, isAcrossCells := c.fleet, older.lock.Sequencer().Epoch != newer.lock.Sequencer().Epoch
	switch waited := time.Since(last.workedAt); {
	case isAcrossCells && older.isExcused:
		if last.mayWork() {
			f.countEvent(excusedOverlap)
		}
	case older == h:
		f.errorf("%s works under %v after %s has worked under %v", h.link.replica, h.lock.Sequencer(), last.link.replica, last.lock.Sequencer())
		h.released = true // Report it only once.
	case last.mayWork():
		f.errorf("%s and %s hold %s at the same time, with %v and %v",
			last.link.replica, h.link.replica, path, last.lock.Sequencer(), h.lock.Sequencer())
		last.released = true
	case !last.released && waited < last.terms.delay-last.terms.delay/100: // The cell's clock may be 1% fast.
		f.errorf("%s gets %s only %v after %s has worked under %v, despite a LockDelay of %v",
			h.link.replica, path, waited, last.link.replica, last.lock.Sequencer(), last.terms.delay)
	case isAcrossCells && !last.released && last.terms != usualTerms:
		f.countEvent("long lock passed to the next cell")
	case isAcrossCells && !last.released:
		f.countEvent("lock passed to the next cell")
	}
}
