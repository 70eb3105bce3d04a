package nearcache

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/cache"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// Cache is what one Client or member has in memory. All methods are safe for concurrent use.
//
//	Look    from memory
//	Fill    from the cell leader, which registers it; if that cannot be asked, the caller reads in another way
//	run     one goroutine: finds the leader, waits there for what is to be dropped
//	  renew   another: keeps the lease while the cache is used
type Cache struct {
	c       Config
	store   *cache.Store
	link    atomic.Pointer[link] // nil = no leader is asked
	used    atomic.Bool          // since renew looked last
	running atomic.Bool
	lasts   atomic.Int64 // how long the newest lease was, from the sending of what it was granted for
	mu      sync.Mutex   // who changes link
}

// Config is what a Cache works by.
type Config struct {
	MaxBytes int64
	Lease    time.Duration // how long leases are, until the leader says so
	Idle     int           // renewals without use, after which the lease is left to end
	Rests    bool          // without use the leader is left too, until somebody reads again; nor is a lease renewed for nothing
	Clock    clock.Clock
	Logger   *slog.Logger

	Life  context.Context
	TryGo func(f func()) bool
	// Find waits for a way to the cell leader.
	Find func(ctx context.Context) (Leader, error)
}

// Leader is a way to the member that leads the cell.
type Leader interface {
	// Stands reports whether anything may be cached by what this one grants. It is called with the Cache's lock held.
	Stands() bool
	// Ask brings a call there, whose Session it fills in. An error that is not the context's or ErrOverloaded means that this way
	// leads nowhere any more. k is KindCacheFill, KindCacheRenew or KindCachePoll. The answer has Lasts, and to a fill the entry,
	// read after it was registered.
	Ask(ctx context.Context, k wire.Kind, c wire.CacheCall) (wire.CacheAnswer, error)
}

// link is one leader that is asked.
type link struct {
	leader Leader
	peer   uint64 // of the store
	cancel context.CancelFunc
}

const (
	renewals = 3                      // of the lease, in its time: one may be lost
	pause    = 20 * time.Millisecond  // before another leader is looked for; doubling
	pauseMax = 500 * time.Millisecond //
	lost     = 2                      // renewals in a row without an answer, after which another leader is looked for
)

// New makes a Cache. It does nothing before the first Fill.
func New(c Config) *Cache {
	k := &Cache{c: c, store: cache.NewStore(c.MaxBytes)}
	k.lasts.Store(int64(c.Lease))
	return k
}

// Look answers from memory. The clock is read after the store: see cache.Store.Get.
func (k *Cache) Look(path string) (command.Entry, bool) {
	e, until, ok := k.store.Get(path)
	if !ok || k.c.Clock.Boot() >= until {
		return command.Entry{}, false
	}
	if !k.used.Load() {
		k.used.Store(true)
	}
	pace.Yield()
	return e, true
}

// Asks reports whether a Fill of path is on its way.
func (k *Cache) Asks(path string) bool { return k.store.Asked(path) }

// Fill asks the cell leader, and keeps the answer if it may. It reports false if that has to be asked in another way.
func (k *Cache) Fill(ctx context.Context, path string) (wire.Answer, bool) {
	k.used.Store(true)
	if !k.running.Load() && k.running.CompareAndSwap(false, true) && !k.c.TryGo(k.run) {
		return wire.Answer{}, false // for good
	}
	l := k.link.Load()
	if l == nil {
		return wire.Answer{}, false
	}
	pending, h := k.store.Ask(path, l.peer)
	if pending == nil {
		return wire.Answer{}, false
	}
	bounded, cancel := context.WithTimeout(ctx, k.lease())
	defer cancel()
	g, err := k.ask(bounded, l, wire.KindCacheFill, h, path)
	if err != nil {
		k.store.Cancel(pending)
		if bounded.Err() == nil && !errors.Is(err, fault.ErrOverloaded) {
			l.cancel()
		}
		return wire.Answer{}, false
	}
	if !g.Keep {
		k.store.Cancel(pending)
		return g.Answer, true
	}
	k.store.Fill(pending, leaseOf(&g), g.Number, g.Answer.Entry, k.c.Clock.Boot())
	return g.Answer, true
}

func leaseOf(g *wire.CacheAnswer) cache.Lease { return cache.Lease{Term: g.Term, ID: g.Lease} }

func (k *Cache) lease() time.Duration { return time.Duration(k.lasts.Load()) }

// ask sends one call and takes in what the answer says about the lease, which counts from the sending.
func (k *Cache) ask(ctx context.Context, l *link, kind wire.Kind, h cache.Report, path string) (wire.CacheAnswer, error) {
	sent := k.c.Clock.Boot()
	g, err := l.leader.Ask(ctx, kind, wire.CacheCall{Term: h.Lease.Term, Lease: h.Lease.ID, Dropped: h.Dropped, Path: path})
	if err == nil && g.Granted {
		k.lasts.Store(int64(g.Lasts))
		k.store.Renew(h, leaseOf(&g), sent+g.Lasts, k.c.Clock.Boot())
	}
	return g, err
}

// run finds the cell leader and stays with it as long as that goes, until the life ends, or the use.
func (k *Cache) run() {
	defer k.running.Store(false)
	wait := pause
	for k.c.Life.Err() == nil {
		if k.attend(k.c.Life) {
			wait = pause
		}
		if k.c.Rests && !k.used.Swap(false) {
			return
		}
		select {
		case <-time.After(pace.Jitter(wait)):
		case <-k.c.Life.Done():
		}
		wait = min(2*wait, pauseMax)
	}
}

// attend is one link from its beginning to its end. It reports whether the leader ever answered.
func (k *Cache) attend(ctx context.Context) (answered bool) {
	leader, err := k.c.Find(ctx)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l := &link{leader: leader, cancel: cancel}
	if !k.enter(l) {
		return false
	}
	defer k.leave(l)
	renewed := make(chan struct{})
	go func() {
		defer close(renewed)
		k.renew(ctx, l)
	}()
	defer func() { <-renewed }()
	defer cancel()
	for {
		h, ok := k.store.Report(l.peer)
		if !ok {
			return answered
		}
		// Its arrival tells the leader what is dropped, and a new leader that nothing of a former one is left.
		g, err := k.ask(ctx, l, wire.KindCachePoll, h, "")
		if err != nil {
			if ctx.Err() == nil && !errors.Is(err, transport.ErrNotLeader) {
				k.c.Logger.Debug("cache: the cell leader cannot be asked", "err", err)
			}
			return answered
		}
		answered = true
		k.store.Invalidate(h, leaseOf(&g), g.Drop)
	}
}

// renew keeps the lease while the cache is used. Who does not use it lets it end, and then no writer has to wait for it.
func (k *Cache) renew(ctx context.Context, l *link) {
	ticks := make(chan struct{}, 1)
	idle, silent := k.c.Idle, 0
	for {
		every := k.lease() / renewals
		stop := k.c.Clock.AfterFunc(every, func() { ticks <- struct{}{} }) // cap 1, one timer at a time
		select {
		case <-ticks:
		case <-ctx.Done():
			stop()
			return
		}
		if idle++; k.used.Swap(false) {
			idle = 0
		}
		h, ok := k.store.Report(l.peer)
		switch {
		case k.c.Rests && idle >= k.c.Idle+renewals: // the lease has ended
			l.cancel()
			return
		case !ok, idle >= k.c.Idle, k.c.Rests && k.store.Len() == 0:
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, every)
		_, err := k.ask(bounded, l, wire.KindCacheRenew, h, "")
		late := bounded.Err() != nil
		cancel()
		switch {
		case err == nil:
			silent = 0
		case late && silent < lost:
			silent++
		default:
			l.cancel() // ends the poll, which may wait at a leader that was deposed
			return
		}
	}
}

// enter makes l the link. It reports false if nothing may be cached by it any more.
func (k *Cache) enter(l *link) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !l.leader.Stands() {
		return false
	}
	l.peer = k.store.Leave()
	k.link.Store(l)
	return true
}

// leave ends the link, if it still is one.
func (k *Cache) leave(l *link) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.link.CompareAndSwap(l, nil) {
		k.store.Leave()
	}
}

// Drop drops everything and leaves the leader, if of reports that it is the one in question. From then on nothing of what it
// grants is kept.
func (k *Cache) Drop(of func(Leader) bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if l := k.link.Load(); l != nil && of(l.leader) {
		k.link.Store(nil)
		l.cancel()
		k.store.Leave()
	}
}
