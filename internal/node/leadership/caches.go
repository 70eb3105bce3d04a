package leadership

import (
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/cache"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/watch"
	"github.com/chubbygo/chubby/internal/transport"
)

// caches is the cell leader's side of the caches of clients and members, in one term: it registers what they cache, and keeps
// commands from being proposed before every cache has dropped what they touch. The rules are in internal/protocol/cache; the argument is
// there too.
//
//	Entry.Admit          what touches a cached entry waits
//	Term.Cache           of a client: a fill, the renewal of its lease, or the wait for something to drop
//	Term.CacheLocally    the same of a member
//	caches.run           leases that end
//	  caches.with          what need not wait any longer is resumed
type caches struct {
	term *Term
	open atomic.Bool // commands may be proposed: nothing is left of what former leaders let clients cache

	mu struct {
		sync.Mutex
		registry *cache.Registry
		polls    map[uint64]chan struct{} // of clients: closed when there is something to drop, or a newer poll
		members  map[raft.ServerID]uint64 // by which number the registry knows them
		emptied  chan struct{}            // closed when no member has anything left; nil = nobody waits for that
		alarm    time.Duration            // when run looks again
	}
	sooner chan struct{} // cap 1: something ends before alarm
}

func newCaches(t *Term) *caches {
	d := &caches{term: t, sooner: make(chan struct{}, 1)}
	d.mu.registry = cache.NewRegistry(t.number, func(session uint64) []string {
		return t.node.Root().Belongings(session)
	})
	d.mu.registry.ServeMembers(readlease.Time(readlease.Lease(t.node.HeartbeatTimeout)))
	d.mu.polls = make(map[uint64]chan struct{})
	d.mu.members = make(map[raft.ServerID]uint64)
	return d
}

// start is called after the term's barrier, and before the first command can be proposed. Until every session that may
// have cached under a former leader has said that nothing of it is left, or so much time has passed, no command is.
func (d *caches) start() {
	var sessions []uint64
	for v := range d.term.node.Root().Sessions() {
		if v.Caching {
			sessions = append(sessions, v.ID)
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.term.node.Clock.Mono()
	d.mu.registry.AwaitFlush(sessions, now+cache.LeaderLease)
	d.open.Store(d.mu.registry.Open(now))
}

// run notices leases that end, until the term does. While nobody caches it sleeps.
func (d *caches) run() {
	ticks := make(chan struct{}, 1)
	for {
		var left time.Duration
		var any bool
		d.with(func(r *cache.Registry, now time.Duration) {
			r.Tick(now)
			d.mu.alarm, any = r.Next()
			if !any {
				d.mu.alarm = math.MaxInt64
			}
			left = d.mu.alarm - now
		})
		stop := func() bool { return true }
		if any {
			stop = d.term.node.Clock.AfterFunc(left, func() { life.Wake(ticks) })
		}
		select {
		case <-ticks:
		case <-d.sooner:
		case <-d.term.ctx.Done():
			stop()
			return
		}
		stop()
	}
}

// happened takes in what the state machine did.
func (d *caches) happened(events []state.Event) {
	for _, e := range events {
		if e.Kind == state.SessionEnded {
			d.with(func(r *cache.Registry, _ time.Duration) { r.Ended(e.Session) })
		}
	}
}

// with does something to the registry, and what follows from it.
func (d *caches) with(f func(r *cache.Registry, now time.Duration)) {
	now := d.term.node.Clock.Mono()
	d.mu.Lock()
	f(d.mu.registry, now)
	opened := !d.open.Load() && d.mu.registry.Open(now)
	if opened {
		d.open.Store(true)
	}
	if d.mu.emptied != nil && d.mu.registry.EmptyMembers(now) {
		close(d.mu.emptied)
		d.mu.emptied = nil
	}
	d.tell()
	if next, any := d.mu.registry.Next(); any && next < d.mu.alarm {
		life.Wake(d.sooner)
	}
	var ready []Admission
	for _, t := range d.mu.registry.Ready() {
		ready = append(ready, Admission{d.term, t})
	}
	d.mu.Unlock()
	if opened {
		d.term.node.Log.Wake()
	}
	if len(ready) > 0 {
		d.term.node.Log.Resume(ready)
	}
}

// tell ends the polls of clients that have something to drop. Called with mu held.
func (d *caches) tell() {
	for _, session := range d.mu.registry.News() {
		if poll := d.mu.polls[session]; poll != nil {
			close(poll)
			delete(d.mu.polls, session)
		}
	}
}

// untracked reports that nobody caches, and nobody will before the commands of the entry that begins are decided.
func (d *caches) untracked() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.registry.Active() {
		return false
	}
	d.mu.registry.BeginUntracked()
	return true
}

// begin makes uncacheable what t touches, until decided. Clients are told by await.
func (d *caches) begin(t *cache.WriteSet) cache.Verdict {
	now := d.term.node.Clock.Mono()
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.registry.Begin(t, now)
}

// await has those of begin who are told to wait resumed when they need not any longer.
func (d *caches) await(tickets []Admission) {
	d.with(func(r *cache.Registry, _ time.Duration) {
		for _, t := range tickets {
			r.Arm(t.writeSet)
		}
	})
}

// decided makes cacheable again what was touched.
func (d *caches) decided(untracked bool, writeSets []*cache.WriteSet) {
	d.with(func(r *cache.Registry, now time.Duration) {
		if untracked {
			r.EndUntracked(now)
		}
		for _, t := range writeSets {
			r.End(t, now)
		}
	})
}

// Cache answers what a client that caches asks, in the name of principal.
func (t *Term) Cache(ctx context.Context, principal string, k wire.Kind, c *wire.CacheCall) (*wire.CacheAnswer, error) {
	// No session may end for its silence while its client caches: see confirm.
	if !t.node.Root().Caches(c.Session, principal, uint64(cache.ClientLease.Milliseconds())) {
		return nil, fmt.Errorf("%w: %q has no session %d that caches", fault.ErrSessionExpired, principal, c.Session)
	}
	a, err := t.caches.answer(ctx, principal, k, c)
	return &a, err
}

// CacheLocally answers what a member that caches asks. It needs no session: what is granted here is over before there can be
// another leader, see internal/protocol/cache.
func (t *Term) CacheLocally(ctx context.Context, member raft.ServerID, k wire.Kind, c *wire.CacheCall) (*wire.CacheAnswer, error) {
	of := *c
	of.Session = t.caches.member(member)
	a, err := t.caches.answer(ctx, transport.NodeID(member), k, &of)
	a.Lasts = readlease.Lease(t.node.HeartbeatTimeout)
	return &a, err
}

// member gives the number by which the registry knows a member.
func (d *caches) member(id raft.ServerID) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	number, known := d.mu.members[id]
	if !known {
		number = cache.Member + uint64(len(d.mu.members))
		d.mu.members[id] = number
	}
	return number
}

func (d *caches) answer(ctx context.Context, principal string, k wire.Kind, c *wire.CacheCall) (a wire.CacheAnswer, err error) {
	switch k {
	case wire.KindCacheFill:
		return d.fill(ctx, principal, c)
	case wire.KindCacheRenew:
		return d.renew(ctx, c)
	case wire.KindCachePoll:
		return d.poll(ctx, c)
	}
	return a, transport.ErrNoHandler
}

// emptyMembers has the members drop everything, and waits for that until ctx ends. It reports whether none of them has anything
// left: each has said so, or its lease has ended. It comes after leasing has become false, so nobody begins anew.
func (d *caches) emptyMembers(ctx context.Context) bool {
	emptied := make(chan struct{})
	d.with(func(*cache.Registry, time.Duration) { d.mu.emptied = emptied }) // there is one change of leaders at a time
	select {
	case <-emptied:
		return true
	case <-ctx.Done():
	case <-d.term.ctx.Done():
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.emptied = nil
	return false
}

// may reports whether a client can be granted anything now. It is called with mu held, when it is told so too: emptyMembers comes
// after leasing has become false.
func (d *caches) may(client uint64) bool { return client&cache.Member == 0 || d.term.leasing() }

// hear takes in what every call of a client says.
func hear(r *cache.Registry, c *wire.CacheCall, now time.Duration) {
	r.Flushed(c.Session, c.Term)
	r.Acknowledge(c.Session, cache.Lease{Term: c.Term, ID: c.Lease}, c.Dropped, now)
}

// renew extends a client's lease, or begins one. It counts from receipt here, and is told to the client only if this node
// led after that.
func (d *caches) renew(ctx context.Context, c *wire.CacheCall) (a wire.CacheAnswer, err error) {
	var lease cache.Lease
	var granted bool
	d.with(func(r *cache.Registry, now time.Duration) {
		hear(r, c, now)
		lease, granted = d.renewed(r, c.Session, now)
	})
	backed, err := d.confirm(ctx, c.Session)
	if err != nil {
		return a, err
	}
	d.with(func(r *cache.Registry, now time.Duration) {
		a.Term, a.Lease, a.Granted = lease.Term, lease.ID, granted && backed && d.may(c.Session) && r.Current(c.Session, lease, now)
	})
	return a, nil
}

func (d *caches) renewed(r *cache.Registry, client uint64, now time.Duration) (lease cache.Lease, granted bool) {
	if !d.may(client) {
		return r.Lease(client, now), false
	}
	return r.Renew(client, now, now)
}

// confirm proves that this node led at a moment after the call, and keeps the session alive for longer than the cache
// lease that it is about to get: so no session that may cache is ever ended for its silence. A member has none; backed reports
// whether nobody else can be elected before the lease that it is about to get is over.
func (d *caches) confirm(ctx context.Context, client uint64) (backed bool, err error) {
	if client&cache.Member != 0 {
		return d.term.confirmer.lease(ctx)
	}
	answer, err := d.term.leases.keepAlive(ctx, &wire.KeepAlive{Sessions: []uint64{client}})
	switch {
	case err != nil:
		return false, transport.ErrNotLeader
	case answer[0] == wire.RenewEnded:
		return false, fault.ErrSessionExpired
	case answer[0] != wire.RenewAlive:
		return false, transport.ErrNotLeader // its end has been decided and may come
	}
	return true, nil
}

// fill is renew, and reads an entry that the client may keep if it can be registered. Registration comes before the read. A state
// that has everything up to a.Index has the same.
func (d *caches) fill(ctx context.Context, principal string, c *wire.CacheCall) (a wire.CacheAnswer, err error) {
	n := d.term.node
	var lease cache.Lease
	var granted, keep bool
	var f cache.Fill
	d.with(func(r *cache.Registry, now time.Duration) {
		hear(r, c, now)
		lease, granted = d.renewed(r, c.Session, now)
		if granted {
			f, keep = r.Register(c.Session, c.Path, now)
		}
	})
	a.Index = n.Raft.CommitIndex()
	backed, err := d.confirm(ctx, c.Session)
	var root *state.State
	if err == nil {
		root, err = n.At(ctx, a.Index)
	}
	if err != nil {
		d.with(func(r *cache.Registry, _ time.Duration) { r.Forget(f) })
		return a, err
	}
	a.Answer = cell.Ask(root, wire.Query{Kind: wire.QueryEntry, Path: c.Path, Principal: principal})
	d.with(func(r *cache.Registry, now time.Duration) {
		granted = granted && backed && d.may(c.Session)
		if keep && !(granted && cacheable(root, c.Path, &a.Answer)) {
			keep = false
			r.Forget(f)
		}
		a.Keep = keep && r.Stands(f, now)
		a.Number = f.Number
		a.Term, a.Lease, a.Granted = lease.Term, lease.ID, granted && r.Current(c.Session, lease, now)
	})
	return a, nil
}

// cacheable reports whether the answer to a fill may be kept. Directories are not, nor files with something below them: whatever comes or goes in one changes
// it. Nor is absence below a directory that goes by itself when it is empty, for the rights to what is absent are those of
// the nearest ancestor, and nobody's command names that one when it goes.
func cacheable(root *state.State, path string, a *wire.Answer) bool {
	if a.Code != command.OK || a.Entry.Stat.Dir || a.Entry.Stat.Children > 0 {
		return false
	}
	if a.Entry.Stat.Instance != 0 {
		return true
	}
	for {
		path = watch.Parent(path)
		if e, ok := root.Get(path); ok {
			return !e.Stat.Ephemeral
		}
	}
}

// poll waits until the client has something to drop, or must hear of this term. Its arrival acknowledges what came before.
func (d *caches) poll(ctx context.Context, c *wire.CacheCall) (a wire.CacheAnswer, err error) {
	timeout := time.NewTimer(wire.PollTime)
	defer timeout.Stop()
	pending := func(r *cache.Registry, now time.Duration) (cache.Lease, []cache.Invalidation) {
		lease, after := r.Lease(c.Session, now), c.Dropped
		if lease != (cache.Lease{Term: c.Term, ID: c.Lease}) {
			after = 0
		}
		return lease, r.Pending(c.Session, lease, after)
	}
	var mine chan struct{}
	d.with(func(r *cache.Registry, now time.Duration) {
		hear(r, c, now)
		if poll := d.mu.polls[c.Session]; poll != nil {
			close(poll)
		}
		mine = make(chan struct{})
		d.mu.polls[c.Session] = mine
		if _, list := pending(r, now); len(list) > 0 || r.Awaited(c.Session) {
			close(mine)
			delete(d.mu.polls, c.Session)
		}
	})
	select {
	case <-mine:
	case <-timeout.C:
	case <-ctx.Done():
		err = ctx.Err()
	case <-d.term.ctx.Done():
		err = transport.ErrNotLeader
	}
	d.with(func(r *cache.Registry, now time.Duration) {
		if d.mu.polls[c.Session] == mine {
			delete(d.mu.polls, c.Session)
		}
		lease, list := pending(r, now)
		a.Term, a.Lease, a.Drop = lease.Term, lease.ID, list
	})
	return a, err
}
