package cache

import (
	"slices"
	"strings"
	"time"

	"github.com/tidwall/btree"

	"github.com/chubbygo/chubby/internal/base/lease"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// Registry is the cell leader's side, in one term: who caches what, and which commands wait for whom. It is for one
// goroutine at a time. Times are the leader's Clock.Mono and are arguments.
//
// Invariant: while a client may have an entry, it is registered for it; and a command that touches a registered entry is
// not proposed before each of its clients acknowledged that it dropped it or has lapsed. See argument.go.
type Registry struct {
	term uint64
	of   func(session uint64) []string

	clients     map[uint64]*client
	ends        lease.Queue[uint64] // of their leases
	memberLease time.Duration       // how long a member of the cell is waited for; 0 = none caches
	paths       *btree.Map[string, []*registration]
	count       int // of registrations

	// What is between the beginning of a command and its outcome cannot be registered.
	busy      *btree.Map[string, int] // paths
	trees     map[string]int
	all       int
	untracked int            // batches that began while nobody cached
	inflight  map[uint64]int // commands, by session
	ending    map[uint64]int // sessions that commands are about to end
	drains    []*WriteSet    // of these commands, those that wait for the session's others

	flush lease.Queue[uint64] // until when each caching session may still have what a former leader registered

	lastLease uint64
	ready     []*WriteSet
	news      []uint64
}

// Bounds. A client that reaches one loses its cache, or does not get to cache.
const (
	clientMax      = 1 << 16 // registrations of one client
	registryMax    = 1 << 20 // of all
	outstandingMax = 1024    // invalidations that one client has not acknowledged
)

// client is a session, or a member of the cell, that has a cache lease.
type client struct {
	session    uint64
	lease      uint64
	deadline   time.Duration
	issued     uint64 // number of its newest invalidation
	registered map[string]*registration
	queue      []*invalidation // not acknowledged, by number
}

type registration struct {
	client *client
	path   string
	place  int           // among those of its path
	shared bool          // more than one fill stands on it
	out    *invalidation // that the client has not acknowledged
}

type invalidation struct {
	number  uint64
	at      time.Duration
	path    string // "" = everything
	dropped []*registration
	waiting []*WriteSet
}

// Invalidation is what a client is told to drop.
type Invalidation = wire.Invalidation

// NewRegistry begins a term. of gives the paths of what a session has: its entries, its locks and its places in queues,
// as of all commands that were decided.
func NewRegistry(term uint64, of func(session uint64) []string) *Registry {
	return &Registry{
		term: term, of: of,
		clients: make(map[uint64]*client), paths: btree.NewMap[string, []*registration](16),
		busy: btree.NewMap[string, int](16), trees: make(map[string]int),
		inflight: make(map[uint64]int), ending: make(map[uint64]int),
	}
}

// Active reports whether commands must be tracked one by one: somebody caches, or a session is being ended, which its
// other commands must not overtake.
func (r *Registry) Active() bool { return len(r.clients) > 0 || len(r.ending) > 0 }

// BeginUntracked is Begin for a batch of commands whose write sets nobody looked at. Nothing is registered until its end.
func (r *Registry) BeginUntracked() { r.untracked++ }

// EndUntracked is called once the outcome of the batch is applied or known to be none; never, if it is not known.
func (r *Registry) EndUntracked(now time.Duration) {
	r.untracked--
	r.drain(now)
}

// Verdict is what becomes of a command.
type Verdict uint8

const (
	Go     Verdict = iota // it can be proposed
	Wait                  // it will be among Ready, after Arm
	Refuse                // its session is being ended: not now, and nothing was begun
)

// Begin makes uncacheable what t touches, until End, and invalidates it.
func (r *Registry) Begin(t *WriteSet, now time.Duration) Verdict {
	if r.ending[t.session] > 0 {
		return Refuse
	}
	for _, s := range t.ends {
		if r.ending[s] > 0 {
			return Refuse // another command is about to do it
		}
	}
	if t.session != 0 {
		r.inflight[t.session]++
	}
	for _, s := range t.ends {
		r.ending[s]++
	}
	t.missing = 1 // until Arm
	if len(t.ends) > 0 {
		t.missing++ // until drain has found what it touches
		r.drains = append(r.drains, t)
		r.drain(now)
	} else {
		r.mark(t, now)
	}
	if t.missing == 1 {
		t.missing = 0
		return Go
	}
	return Wait
}

// Arm says that the caller of Begin, which was told to Wait, is prepared to find t among Ready.
func (r *Registry) Arm(t *WriteSet) { r.arrived(t) }

// End says that what became of the command is applied here, or that nothing will: it was not proposed, or refused before
// the log. A command whose outcome is not known has no End in this term.
func (r *Registry) End(t *WriteSet, now time.Duration) {
	if t.session != 0 {
		if r.inflight[t.session]--; r.inflight[t.session] == 0 {
			delete(r.inflight, t.session)
		}
	}
	for _, s := range t.ends {
		if r.ending[s]--; r.ending[s] == 0 {
			delete(r.ending, s)
		}
	}
	if i := slices.Index(r.drains, t); i >= 0 {
		r.drains = slices.Delete(r.drains, i, i+1)
	} else {
		r.unmark(t)
	}
	r.drain(now)
}

// drain lets go on the commands that end sessions whose other commands are all decided.
func (r *Registry) drain(now time.Duration) {
	if len(r.drains) == 0 || r.untracked > 0 {
		return
	}
	r.drains = slices.DeleteFunc(r.drains, func(t *WriteSet) bool {
		for _, s := range t.ends {
			if r.inflight[s] > 0 {
				return false
			}
		}
		for _, s := range t.ends {
			for _, path := range r.of(s) {
				t.addTree(path)
			}
		}
		r.mark(t, now)
		r.arrived(t)
		return true
	})
}

// arrived takes away one of the things that t waits for.
func (r *Registry) arrived(t *WriteSet) {
	if t.missing--; t.missing == 0 {
		r.ready = append(r.ready, t)
	}
}

// Ready gives the commands that were told to Wait and need not any longer.
func (r *Registry) Ready() []*WriteSet {
	list := r.ready
	r.ready = nil
	return list
}

// mark makes uncacheable what t touches, and has its registrations invalidated.
func (r *Registry) mark(t *WriteSet, now time.Duration) {
	if t.all {
		r.all++
	}
	for _, p := range t.paths {
		n, _ := r.busy.Get(p)
		r.busy.Set(p, n+1)
	}
	for _, p := range t.trees {
		r.trees[p]++
	}
	if r.count == 0 {
		return
	}
	var hit []*registration
	if t.all {
		hit = r.within("", hit)
	} else {
		for _, p := range t.paths {
			hit = r.at(p, hit)
			for a := parent(p); a != ""; a = parent(a) {
				hit = r.at(a, hit)
			}
		}
		for _, p := range t.trees {
			hit = r.within(p+"/", hit)
		}
	}
	for _, reg := range hit {
		r.invalidate(reg, t, now)
	}
}

func (r *Registry) at(path string, into []*registration) []*registration {
	list, _ := r.paths.Get(path)
	return append(into, list...)
}

// within appends the registrations of all paths that begin with prefix.
func (r *Registry) within(prefix string, into []*registration) []*registration {
	r.paths.Ascend(prefix, func(path string, list []*registration) bool {
		if !strings.HasPrefix(path, prefix) {
			return false
		}
		into = append(into, list...)
		return true
	})
	return into
}

func (r *Registry) unmark(t *WriteSet) {
	if t.all {
		r.all--
	}
	for _, p := range t.paths {
		if n, _ := r.busy.Get(p); n > 1 {
			r.busy.Set(p, n-1)
		} else {
			r.busy.Delete(p)
		}
	}
	for _, p := range t.trees {
		if r.trees[p]--; r.trees[p] == 0 {
			delete(r.trees, p)
		}
	}
}

// cacheable reports whether nothing between its beginning and its outcome touches path.
func (r *Registry) cacheable(path string) bool {
	if r.untracked > 0 || r.all > 0 || r.trees[path] > 0 {
		return false
	}
	if n, _ := r.busy.Get(path); n > 0 {
		return false
	}
	for a := parent(path); a != ""; a = parent(a) {
		if r.trees[a] > 0 {
			return false
		}
	}
	free := true
	// A write below makes what is missing on its way.
	path += "/"
	r.busy.Ascend(path, func(p string, _ int) bool {
		free = !strings.HasPrefix(p, path)
		return false
	})
	return free
}

// invalidate has t wait until reg's client has dropped what it is registered for. One invalidation serves all who wait.
func (r *Registry) invalidate(reg *registration, t *WriteSet, now time.Duration) {
	c := reg.client
	switch {
	case r.expireIfLapsed(c, now):
		return
	case reg.out == nil && (t.all || len(c.queue) >= outstandingMax):
		r.empty(c, now)
	case reg.out == nil:
		r.issue(c, reg.path, []*registration{reg}, now)
	}
	if last := len(reg.out.waiting) - 1; last >= 0 && reg.out.waiting[last] == t {
		return // by another of its paths
	}
	reg.out.waiting = append(reg.out.waiting, t)
	t.missing++
}

// issue adds an invalidation to what the client has to acknowledge.
func (r *Registry) issue(c *client, path string, regs []*registration, now time.Duration) {
	c.issued++
	inv := &invalidation{number: c.issued, at: now, path: path, dropped: regs}
	for _, reg := range regs {
		reg.out = inv
	}
	c.queue = append(c.queue, inv)
	r.news = append(r.news, c.session)
}

// empty has the client drop everything, so that it can begin anew.
func (r *Registry) empty(c *client, now time.Duration) {
	var regs []*registration
	for _, reg := range c.registered {
		if reg.out == nil {
			regs = append(regs, reg)
		}
	}
	if len(regs) > 0 {
		r.issue(c, "", regs, now)
	}
}

// Acknowledge notes that the client has dropped what the invalidations up to number name.
func (r *Registry) Acknowledge(session uint64, lease Lease, number uint64, now time.Duration) {
	c := r.liveClient(session, now)
	if c == nil || lease != (Lease{r.term, c.lease}) {
		return
	}
	n := 0
	for n < len(c.queue) && c.queue[n].number <= number {
		r.dropped(c.queue[n])
		n++
	}
	c.queue = slices.Delete(c.queue, 0, n)
}

// dropped ends an invalidation: nobody has what it names.
func (r *Registry) dropped(inv *invalidation) {
	for _, reg := range inv.dropped {
		r.remove(reg)
	}
	for _, t := range inv.waiting {
		r.arrived(t)
	}
}

func (r *Registry) remove(reg *registration) {
	delete(reg.client.registered, reg.path)
	r.count--
	list, _ := r.paths.Get(reg.path)
	last := len(list) - 1
	if last == 0 {
		r.paths.Delete(reg.path)
		return
	}
	// Thousands may have the same path, and all of them go at once.
	list[reg.place] = list[last]
	list[reg.place].place = reg.place
	list[last] = nil
	r.paths.Set(reg.path, list[:last])
}

// Pending gives the invalidations after number that the client has not acknowledged.
func (r *Registry) Pending(session uint64, lease Lease, number uint64) []Invalidation {
	c := r.clients[session]
	if c == nil || lease != (Lease{r.term, c.lease}) {
		return nil
	}
	var list []Invalidation
	for _, inv := range c.queue {
		if inv.number > number {
			list = append(list, Invalidation{Number: inv.number, Path: inv.path})
		}
	}
	return list
}

// News gives the sessions that have had invalidations since the last call, some more than once.
func (r *Registry) News() []uint64 {
	list := r.news
	r.news = nil
	return list
}

// Fill is a registration on its way to the client.
type Fill struct {
	Number uint64 // of the client's newest invalidation when it was registered
	reg    *registration
}

// Register notes that the client is about to cache path. The caller reads the entry after that. It reports false if that
// may not be cached.
func (r *Registry) Register(session uint64, path string, now time.Duration) (Fill, bool) {
	c := r.liveClient(session, now)
	if c == nil || !r.cacheable(path) || len(c.queue) >= outstandingMax {
		return Fill{}, false
	}
	reg := c.registered[path]
	switch {
	case reg == nil && len(c.registered) >= clientMax:
		r.empty(c, now)
		return Fill{}, false
	case reg == nil && r.count >= registryMax, reg != nil && reg.out != nil:
		return Fill{}, false
	case reg == nil:
		list, _ := r.paths.Get(path)
		reg = &registration{client: c, path: path, place: len(list)}
		c.registered[path] = reg
		r.paths.Set(path, append(list, reg))
		r.count++
	default:
		reg.shared = true
	}
	return Fill{Number: c.issued, reg: reg}, true
}

// Stands reports whether the registration is as good as when it was made: then the client may keep what was read since.
func (r *Registry) Stands(f Fill, now time.Duration) bool {
	return f.reg != nil && !r.expireIfLapsed(f.reg.client, now) && f.reg.out == nil && f.reg.client.registered[f.reg.path] == f.reg
}

// Forget ends a registration whose entry is not given to the client, unless another fill stands on it: that may have been
// kept.
func (r *Registry) Forget(f Fill) {
	if f.reg != nil && !f.reg.shared && f.reg.out == nil && f.reg.client.registered[f.reg.path] == f.reg {
		r.remove(f.reg)
	}
}
