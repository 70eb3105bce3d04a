package held

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/candidacy"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/watch"
)

const (
	bytesMax    = 16 << 20 // beyond it, the table forgets its changes, and holds all paths
	changeBytes = 512      // what a change costs beside its path and its contents
)

// Table has the changes that are applied and not released. It is safe for concurrent use.
type Table struct {
	oldest atomic.Uint64 // see Oldest; reads that meet no held change take no lock

	mu struct {
		sync.RWMutex
		released uint64
		newest   uint64   // the revision of the last change
		unknown  uint64   // the changes up to this revision may be at any path
		queue    []change // by revision
		bytes    int64    // of the queue
		// paths has the path of each change in the queue, and all above it. A path leaves with its last change.
		paths map[string]pathState
		moved chan struct{} // closed and replaced whenever something may have ceased to be held
		// absent is how many writes the last release has confirmed, less those that have arrived since.
		absent int
	}
}

// change is a lasting event. Its Kind is zero if only its path is known, and that it is not after its Revision.
type change struct {
	state.Event
	after time.Duration // by Clock.Boot; nobody has confirmed the change before
}

func (c *change) size() int64 { return changeBytes + c.Bytes() }

type pathState struct {
	at, below uint64 // the revisions of the last changes at the path, and below it

	previous    command.Entry // from before the held changes at the path
	hasPrevious bool
}

// New returns a table that holds nothing.
func New() *Table {
	t := new(Table)
	t.mu.paths, t.mu.moved = map[string]pathState{}, make(chan struct{})
	return t
}

// Oldest returns a revision below which nothing is held, or 0 if nothing is held at all.
func (t *Table) Oldest() uint64 { return t.oldest.Load() }

// MayHold reports whether a change up to revision is held at any path.
func (t *Table) MayHold(revision uint64) bool {
	oldest := t.oldest.Load()
	return oldest != 0 && oldest <= revision
}

// Add holds the lasting events among those that follow the state before. Nobody has confirmed them before the time after.
func (t *Table) Add(before *state.State, events []state.Event, after time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	overtaken := map[string]command.Entry{} // by a release, which can arrive before its entry
	for _, e := range events {
		if !e.Lasts {
			continue
		}
		if e.Revision <= t.mu.released {
			overtaken[e.Path] = e.Entry()
			continue
		}
		if p := t.mu.paths[e.Path]; p.at <= t.mu.released {
			if p.previous, p.hasPrevious = overtaken[e.Path]; !p.hasPrevious {
				p.previous, _ = before.Get(e.Path)
				p.hasPrevious = true
			}
			t.mu.paths[e.Path] = p
		}
		if e.Revision != t.mu.newest {
			t.mu.absent = max(t.mu.absent-1, 0)
		}
		t.mu.queue, t.mu.newest = append(t.mu.queue, change{e, after}), e.Revision
		t.index(&t.mu.queue[len(t.mu.queue)-1])
	}
	if t.mu.bytes > bytesMax {
		t.forget(t.mu.newest)
	}
	t.publishOldest()
}

// index enters a change of the queue into paths.
func (t *Table) index(c *change) {
	p := t.mu.paths[c.Path]
	p.at, p.hasPrevious = max(p.at, c.Revision), p.hasPrevious && c.Kind != 0
	t.mu.paths[c.Path] = p
	for path := c.Path; path != "/"; {
		path = watch.Parent(path)
		p := t.mu.paths[path]
		p.below = max(p.below, c.Revision)
		t.mu.paths[path] = p
	}
	t.mu.bytes += c.size()
}

// AddUnknown holds all paths up to the revision of a snapshot.
func (t *Table) AddUnknown(revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forget(revision)
	t.publishOldest()
}

func (t *Table) forget(revision uint64) {
	t.mu.unknown, t.mu.newest = revision, revision
	t.mu.queue, t.mu.bytes, t.mu.paths = nil, 0, map[string]pathState{}
}

// Unknown returns the revision up to which all paths are held, or 0.
func (t *Table) Unknown() uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.mu.unknown <= t.mu.released {
		return 0
	}
	return t.mu.unknown
}

// Paths returns the paths of the held changes up to revision. It fails if they are unknown, or take more than limit bytes.
func (t *Table) Paths(revision uint64, limit int) (paths []string, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.mu.unknown > t.mu.released {
		return nil, false
	}
	isListed := map[string]bool{}
	for i := range t.mu.queue {
		if c := &t.mu.queue[i]; !isListed[c.Path] && (c.Revision <= revision || c.Kind == 0) {
			if limit -= len(c.Path); limit < 0 {
				return nil, false
			}
			paths, isListed[c.Path] = append(paths, c.Path), true
		}
	}
	return paths, true
}

// Narrow holds only these paths in place of all, if revision is still what Unknown returns. The paths are from
// Paths of a member that has applied that revision.
func (t *Table) Narrow(revision uint64, paths []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if revision != t.mu.unknown || revision <= t.mu.released {
		return
	}
	named := make([]change, len(paths))
	for i, path := range paths {
		named[i].Path, named[i].Revision = path, revision
		t.index(&named[i])
	}
	t.mu.queue, t.mu.unknown = slices.Concat(named, t.mu.queue), 0
	t.wakeWaiters()
}

// Release ends the hold of all changes up to revision.
func (t *Table) Release(revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if revision <= t.mu.released {
		return
	}
	t.mu.released, t.mu.absent = revision, 0
	for last := uint64(0); len(t.mu.queue) > 0 && t.mu.queue[0].Revision <= revision; t.mu.queue = t.mu.queue[1:] {
		c := &t.mu.queue[0]
		if c.Revision != last {
			t.mu.absent, last = t.mu.absent+1, c.Revision
		}
		t.unindex(c)
		*c = change{} // frees its contents
	}
	t.wakeWaiters()
}

// unindex takes a released change out of paths.
func (t *Table) unindex(c *change) {
	if p, ok := t.mu.paths[c.Path]; ok {
		p.previous, p.hasPrevious = c.Entry(), c.Kind != 0
		t.mu.paths[c.Path] = p
	}
	for path, child := c.Path, ""; path != child; path, child = watch.Parent(path), path {
		if p := t.mu.paths[path]; max(p.at, p.below) <= t.mu.released {
			delete(t.mu.paths, path)
		}
	}
	t.mu.bytes -= c.size()
}

func (t *Table) wakeWaiters() {
	t.publishOldest()
	close(t.mu.moved)
	t.mu.moved = make(chan struct{})
}

func (t *Table) publishOldest() {
	switch {
	case t.mu.unknown > t.mu.released, len(t.mu.queue) > 0 && t.mu.queue[0].Kind == 0:
		t.oldest.Store(t.mu.released + 1) // The changes in a snapshot can be of any revision that is not released.
	case len(t.mu.queue) > 0:
		t.oldest.Store(t.mu.queue[0].Revision)
	default:
		t.oldest.Store(0)
	}
}

// Holds returns nil if what an applied revision has at path may be shown, and with ReachTree also what it has below.
// Otherwise ask again when the result is closed.
func (t *Table) Holds(path string, revision uint64, reach command.Reach) <-chan struct{} {
	if !t.MayHold(revision) {
		return nil
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	p := t.mu.paths[path]
	last := p.at
	if reach == command.ReachTree {
		last = max(last, p.below)
	}
	if !strings.Contains(path, candidacy.Dir("")) { // Candidates are ephemeral, and must always see each other.
		last = max(last, t.mu.unknown)
	}
	if !t.MayHold(min(last, revision)) {
		return nil
	}
	return t.mu.moved
}

// Previous returns the entry from before the held changes at path, and a time at which none of them was confirmed
// yet. It fails if no change of that entry is held, or if the table does not know what came before.
func (t *Table) Previous(path string) (_ command.Entry, currentAt time.Duration, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	p := t.mu.paths[path]
	if p.at <= t.mu.released || !p.hasPrevious || t.mu.unknown > t.mu.released {
		return command.Entry{}, 0, false
	}
	first := slices.IndexFunc(t.mu.queue, func(c change) bool { return c.Kind != 0 })
	return p.previous, t.mu.queue[first].after, true
}

// HaveWritersReturned reports whether the state of revision has as many new writes as the last release has confirmed.
func (t *Table) HaveWritersReturned(revision uint64) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.mu.absent == 0 && revision >= t.mu.newest
}
