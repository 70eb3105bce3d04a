package watch

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sort"
	"strings"
	"sync"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state"
)

// The way of an event:
//
//	fsm.ApplyBatch          raft's FSM goroutine: the new root is readable
//	  watchHub.publish        the events go into the history, and into the log of each topic that they concern
//	watchHub.run            one goroutine of the node: wakes those who wait for a topic
//	watch.next              the watcher's goroutine: takes what its topic's log has from its own place on
//
// Nothing is kept for one watch but its place, so a watcher that is slow, or never loops, costs nothing and holds up
// nobody. What it has not taken yet stands in the history that all share. When the history forgets it, the watch has
// lagged.

// watchHub has the watches of one node and the events of the node's recent past.
type Hub struct {
	limit int64         // what the history may hold, in bytes
	news  chan struct{} // cap 1: dirty is not empty

	// Readers are watchers that take events. Only publish, registration and the end of a watch write.
	mu struct {
		sync.RWMutex
		revision  uint64 // every event up to it has been published
		forgotten uint64 // those up to it are not remembered
		era       uint64 // counts the states that came without their events
		jump      uint64 // revision of the last of these
		leaders   uint64 // counts the changes of the cell leader
		history   history
		bytes     int64 // of history, about
		burst     burst // the revision that takes the most of it, if that is much
		gaps      []gap // revisions after forgotten that were too large for it
		topics    map[Key]*topic
		recursive int // topics of recursive watches
		watches   int
		dirty     []*topic      // their watchers are to be woken
		all       chan struct{} // closed and replaced when era or leaders changed
	}
}

// watchHistoryBytes bounds what a node remembers of the past: some 40,000 changes of small entries. The contents count
// whole, though those that are still in the state take no memory of their own.
const HistoryBytes = 16 << 20

// eventBytes is about what an event takes beside its path and contents, with the record of the entry and its places in topics.
const eventBytes = 256

// burst is a revision with very many events: a tree was deleted. It has room of its own, up to as much again as the history,
// so that it does not push out what others have had no time to take.
type burst struct {
	revision uint64
	bytes    int64
}

// gap is a revision with more events than the history may hold. They are given to nobody, and only those who want them
// have lagged.
type gap struct {
	revision uint64
	below    Key // all of them are there
}

func eventSize(e *state.Event) int64 { return eventBytes + e.Bytes() }

// topicKey is what one can watch.
type Key struct {
	Path      string
	Recursive bool // the entry and everything below; else the entry and its direct children
}

// covers reports whether an event at path belongs to the topic.
func (k Key) covers(path string) bool {
	if path == k.Path {
		return true
	}
	if !k.Recursive {
		return Parent(path) == k.Path
	}
	return k.Path == "/" || strings.HasPrefix(path, k.Path) && path[len(k.Path)] == '/'
}

// parentPath is the directory that has the entry at path; the root is its own.
func Parent(path string) string { return path[:max(1, strings.LastIndexByte(path, '/'))] }

// topic is what is being watched, by any number of watches. It begins with its first and ends with its last.
type topic struct {
	key     Key
	watches int
	log     places        // what the history remembers and concerns the topic, since it began
	changed chan struct{} // closed by the hub's goroutine when there is more
	dirty   bool
}

// newWatchHub begins with the revision of a state to which no event has led.
func NewHub(revision uint64, limit int64) *Hub {
	h := &Hub{limit: limit, news: make(chan struct{}, 1)}
	h.mu.revision = revision
	h.mu.topics = make(map[Key]*topic)
	h.mu.all = make(chan struct{})
	return h
}

// Publish takes in the events that led to a revision, all of them at once. The fsm calls it when that revision is
// readable. What it costs depends on the depth of the paths and not on the number of watches.
func (h *Hub) Publish(revision uint64, events []state.Event) {
	h.mu.Lock()
	for len(events) > 0 {
		n, size := 0, int64(0)
		for ; n < len(events) && events[n].Revision == events[0].Revision; n++ {
			if events[n].Kind <= state.ACLChanged {
				size += eventSize(&events[n])
			}
		}
		if size > h.limit {
			h.miss(events[:n])
		} else {
			h.take(events[:n])
			if size > max(h.limit/8, h.mu.burst.bytes) {
				h.mu.burst = burst{events[0].Revision, size}
			}
		}
		events = events[n:]
	}
	h.mu.revision = revision
	h.forget()
	tell := len(h.mu.dirty) > 0
	h.mu.Unlock()
	if tell {
		select {
		case h.news <- struct{}{}:
		default:
		}
	}
}

// take adds the events of one revision. Called with mu held.
func (h *Hub) take(events []state.Event) {
	for i := range events {
		if events[i].Kind > state.ACLChanged {
			continue // the cell's own affair
		}
		number := h.mu.history.add(&events[i])
		h.mu.bytes += eventSize(&events[i])
		h.concerned(events[i].Path, func(t *topic) {
			t.log.add(number)
			h.wake(t)
		})
	}
}

// miss notes that the events of one revision are too many to be remembered. Called with mu held.
func (h *Hub) miss(events []state.Event) {
	below := Key{Recursive: true}
	for i := range events {
		if events[i].Kind > state.ACLChanged {
			continue
		}
		path := events[i].Path
		for below.Path = cmp.Or(below.Path, path); !below.covers(path); {
			below.Path = Parent(below.Path)
		}
		h.concerned(path, func(t *topic) {
			t.log.miss()
			h.wake(t)
		})
	}
	h.mu.gaps = append(h.mu.gaps, gap{events[0].Revision, below})
}

// wake has a topic's watchers woken by Run. Called with mu held.
func (h *Hub) wake(t *topic) {
	if !t.dirty {
		t.dirty = true
		h.mu.dirty = append(h.mu.dirty, t)
	}
}

// forget drops the oldest events until the others have room. Called with mu held.
func (h *Hub) forget() {
	for h.mu.bytes > h.limit+h.mu.burst.bytes {
		number := h.mu.history.first
		e := h.mu.history.at(number)
		h.concerned(e.Path, func(t *topic) {
			if len(t.log.numbers) > 0 && t.log.numbers[0] == number { // else the topic is younger than the event
				t.log.drop()
			}
		})
		h.mu.bytes -= eventSize(e)
		h.mu.forgotten = e.Revision
		if e.Revision >= h.mu.burst.revision {
			h.mu.burst = burst{}
		}
		h.mu.history.drop() // and with it e
	}
	h.mu.gaps = slices.DeleteFunc(h.mu.gaps, func(g gap) bool { return g.revision <= h.mu.forgotten })
}

// Pause holds back events until release is called. It is for tests.
func (h *Hub) Pause() (release func()) {
	h.mu.RLock()
	return h.mu.RUnlock
}

// concerned calls f for each topic to which an event at path belongs. Called with mu held.
func (h *Hub) concerned(path string, f func(*topic)) {
	if len(h.mu.topics) == 0 {
		return
	}
	if t := h.mu.topics[Key{path, false}]; t != nil {
		f(t)
	}
	if t := h.mu.topics[Key{Parent(path), false}]; t != nil {
		f(t)
	}
	if h.mu.recursive == 0 {
		return
	}
	for {
		if t := h.mu.topics[Key{path, true}]; t != nil {
			f(t)
		}
		if path == "/" {
			return
		}
		path = Parent(path)
	}
}

// Run wakes watchers until ctx ends. It is a goroutine of its own because one topic may have thousands of them, and
// waking them would keep the fsm from the next entry.
func (h *Hub) Run(ctx context.Context) {
	var wake []chan struct{}
	for {
		select {
		case <-h.news:
		case <-ctx.Done():
			return
		}
		h.mu.Lock()
		for i, t := range h.mu.dirty {
			wake = append(wake, t.changed)
			t.changed, t.dirty = make(chan struct{}), false
			h.mu.dirty[i] = nil
		}
		h.mu.dirty = h.mu.dirty[:0]
		h.mu.Unlock()
		for i, c := range wake {
			close(c)
			wake[i] = nil
		}
		wake = wake[:0]
	}
}

// Jumped is called by the fsm when a state has become readable whose events this node never saw. It ends the watches that
// wanted some of them and forgets the past. One that was registered meanwhile, at the new state, goes on.
func (h *Hub) Jumped(revision uint64) {
	h.mu.Lock()
	h.mu.era++
	h.mu.jump, h.mu.revision, h.mu.forgotten = revision, revision, revision
	h.mu.history.clear()
	h.mu.bytes, h.mu.burst, h.mu.gaps = 0, burst{}, nil
	for _, t := range h.mu.topics {
		t.log.clear()
	}
	all := h.renewAll()
	h.mu.Unlock()
	close(all)
}

// LeaderChanged tells every watch that another node leads the cell.
func (h *Hub) LeaderChanged() {
	h.mu.Lock()
	h.mu.leaders++
	all := h.renewAll()
	h.mu.Unlock()
	close(all)
}

// renewAll gives the channel on which all watchers wait, to be closed without mu. Called with mu held.
func (h *Hub) renewAll() chan struct{} {
	all := h.mu.all
	h.mu.all = make(chan struct{})
	return all
}

func (h *Hub) Count() int {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.watches
}

// Watch is a place in the log of a topic. It belongs to the goroutine that loops over it, except for close.
type Watch struct {
	hub   *Hub
	topic *topic
	once  sync.Once // of close

	from    uint64 // events of earlier revisions are not for it
	Done    uint64 // next has given out all that concerns it up to this revision
	era     uint64 // those of the hub that it knows
	leaders uint64
	past    uint64 // numbers in the hub's history: what came before the registration, and is wanted, lies between
	pastEnd uint64
	place   uint64        // number in the topic's log
	Found   []state.Event // what next found: copies, since the history uses its room again
}

// Register makes a watch for revisions from the given one on; 0 means what comes after seen, a revision that is readable
// here. With fewer watches than limit, it fails only if the past that it should begin with is not remembered.
func (h *Hub) Register(key Key, from, seen uint64, limit int) (*Watch, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.watches >= limit {
		return nil, fmt.Errorf("%w: %d watches on this node; end some, or raise Limits.Watchers", fault.ErrOverloaded, h.mu.watches)
	}
	// The root is readable before its events are published, so seen may be ahead.
	now := max(seen, h.mu.revision)
	switch {
	case from == 0:
		from = now + 1
	case from <= h.mu.forgotten:
		return nil, fmt.Errorf("%w: revision %d is wanted, and those up to %d are not remembered here; read the state, which is at %d, and watch from %d",
			fault.ErrLagged, from, h.mu.forgotten, now, now+1)
	case from > now+1:
		// Whoever has watched this epoch has seen the present revision at most. One that has seen more comes from before a
		// restore, and waiting until the cell is there again would hide from it what happened since.
		return nil, fmt.Errorf("%w: revision %d is wanted, and the cell is at %d, so that one is of another epoch; read the state, and watch from %d",
			fault.ErrLagged, from, now, now+1)
	}
	for _, g := range h.mu.gaps {
		if from <= g.revision && (g.below.covers(key.Path) || Key{key.Path, true}.covers(g.below.Path)) {
			return nil, fmt.Errorf("%w: revision %d is wanted, and those of %d were too many to be remembered; read the state, which is at %d, and watch from %d",
				fault.ErrLagged, from, g.revision, now, now+1)
		}
	}
	t := h.mu.topics[key]
	if t == nil {
		t = &topic{key: key, changed: make(chan struct{})}
		h.mu.topics[key] = t
		if key.Recursive {
			h.mu.recursive++
		}
	}
	t.watches++
	h.mu.watches++
	w := &Watch{hub: h, topic: t, from: from, Done: from - 1, era: h.mu.era, leaders: h.mu.leaders, place: t.log.end()}
	past := &h.mu.history
	i := sort.Search(int(past.end-past.first), func(i int) bool { return past.at(past.first+uint64(i)).Revision >= from })
	w.past, w.pastEnd = past.first+uint64(i), past.end
	return w, nil
}

// Close ends the registration.
func (w *Watch) Close() {
	w.once.Do(func() {
		h, t := w.hub, w.topic
		h.mu.Lock()
		defer h.mu.Unlock()
		h.mu.watches--
		if t.watches--; t.watches == 0 {
			delete(h.mu.topics, t.key)
			if t.key.Recursive {
				h.mu.recursive--
			}
		}
	})
}

// Rejoin goes on from now, past all that was missed.
func (w *Watch) Rejoin() {
	h := w.hub
	h.mu.RLock()
	defer h.mu.RUnlock()
	w.from, w.Done = h.mu.revision+1, h.mu.revision
	w.era, w.leaders = h.mu.era, h.mu.leaders
	w.past, w.pastEnd = 0, 0
	w.place = w.topic.log.end()
}

// scanMax is how many revisions of the past a watcher looks through before it lets others at the hub.
const scanMax = 256

// foundMax is the most events for which a watch keeps room; one revision can have a whole tree of them.
const foundMax = 256

// Next waits for what concerns the watch: the events of one revision, in found until the next call, or led: the leader of
// the cell changed. It returns ErrLagged, the error of ctx, or, once stopping is closed, why.
func (w *Watch) Next(ctx context.Context, stopping <-chan struct{}, why func() error) (led bool, err error) {
	for {
		if err := ctx.Err(); err != nil {
			return false, err
		}
		select {
		case <-stopping:
			return false, why()
		default:
		}
		led, changed, all, err := w.Look()
		if err != nil || led || len(w.Found) > 0 {
			return led, err
		}
		if changed == nil {
			continue // the past is long
		}
		select {
		case <-changed:
		case <-all:
		case <-ctx.Done():
		case <-stopping:
		}
	}
}

// Look is next without waiting. If it finds nothing it gives what to wait for, or nil where it should go on looking.
func (w *Watch) Look() (led bool, changed, all <-chan struct{}, err error) {
	// What was found last time must not stay in memory while nothing happens.
	clear(w.Found)
	if w.Found = w.Found[:0]; cap(w.Found) > foundMax {
		w.Found = nil
	}
	h := w.hub
	h.mu.RLock()
	defer h.mu.RUnlock()
	history, log := &h.mu.history, &w.topic.log
	if w.Done >= h.mu.jump {
		w.era = h.mu.era
	}
	if w.era != h.mu.era || w.past < w.pastEnd && w.past < history.first || w.place < log.first {
		return false, nil, nil, fmt.Errorf("%w: those from revision %d on; read the state, which is at %d, and watch from %d",
			fault.ErrLagged, w.Done+1, h.mu.revision, h.mu.revision+1)
	}
	if w.past == w.pastEnd && w.place == log.end() {
		w.Done = max(w.Done, h.mu.revision)
	}
	if w.leaders != h.mu.leaders {
		w.leaders = h.mu.leaders
		return true, nil, nil, nil
	}
	for i := 0; w.past < w.pastEnd && len(w.Found) == 0; i++ {
		if i == scanMax {
			return false, nil, nil, nil
		}
		w.Found, w.past = history.from(w.past, w.Found)
		w.Done = w.Found[0].Revision
		w.Found = slices.DeleteFunc(w.Found, func(e state.Event) bool { return !w.topic.key.covers(e.Path) })
	}
	for w.place < log.end() && len(w.Found) == 0 {
		w.Found, w.place = history.of(log, w.place, w.Found)
		w.Done = max(w.Done, w.Found[0].Revision)
		if w.Found[0].Revision < w.from { // readable when the watch was made, and published since
			w.Found = w.Found[:0]
		}
	}
	return false, w.topic.changed, h.mu.all, nil
}
