package watch

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// A watch receives exactly the events for its path, or ErrLagged if some were lost.
func TestWatchGetsExactlyItsEventsOrErrLagged(t *testing.T) {
	// Each run mixes random watches, leader changes and snapshots, and compares what the watches
	// return with a full list of events.
	for seed := range uint64(200) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { hubModel(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

// modelWatch is a watch together with the model's record of what the watch must return.
type modelWatch struct {
	*Watch
	next    uint64 // first revision that the watch has not returned yet
	leaders int    // leader changes that the watch has not reported yet
	jumped  bool
	found   []state.Event // a copy of Found, which must not change until the next Poll
}

func hubModel(t *testing.T, rng *rand.Rand) {
	const limit = 30 * (eventOverheadBytes + 8)
	h := NewHub(1, limit)
	paths := []string{"/", "/a", "/a/b", "/a/b/c", "/a/bb", "/ab", "/a/b/c/d"}
	var all []state.Event // all events since the last snapshot
	var base uint64       // the revision of the last snapshot
	var watches []*modelWatch
	revision := uint64(1)

	// oldest returns the oldest revision whose events are all still in the hub's history.
	oldest := func() uint64 {
		size, r := int64(0), revision+1
		for _, e := range slices.Backward(all) {
			if size += eventSize(&e); size > limit {
				return e.Revision + 1
			}
			r = e.Revision
		}
		return min(r, base+1)
	}
	want := func(w *modelWatch) (list []state.Event) {
		for _, e := range all {
			if e.Revision >= w.next && w.topic.key.covers(e.Path) {
				list = append(list, e)
			}
		}
		return list
	}
	look := func(w *modelWatch) (alive bool) {
		for {
			if !slices.Equal(w.Found, w.found) {
				t.Fatalf("watch of %+v found %v, which became %v", w.topic.key, w.found, w.Found)
			}
			led, changed, _, err := w.Poll()
			w.found = slices.Clone(w.Found)
			switch due := want(w); {
			case err != nil:
				// Unless it missed a snapshot, the watch may lag only if the history has dropped an
				// event that was due, or older events that the watch had yet to scan.
				forgotten := len(due) > 0 && due[0].Revision < oldest() || w.past < w.pastEnd && w.next < oldest()
				if !errors.Is(err, fault.ErrLagged) || !w.jumped && !forgotten {
					t.Fatalf("watch of %+v at %d: %v; due %v, remembered from %d", w.topic.key, w.next, err, due, oldest())
				}
				return false
			case w.jumped:
				t.Fatalf("watch of %+v goes on after a snapshot", w.topic.key)
			case led:
				if w.leaders == 0 {
					t.Fatal("told of a leader without a change")
				}
				w.leaders = 0
			case len(w.Found) > 0:
				r := w.Found[0].Revision
				n := 0
				for n < len(due) && due[n].Revision == r {
					n++
				}
				if n != len(w.Found) || due[0].Revision != r {
					t.Fatalf("watch of %+v found %v, due %v", w.topic.key, w.Found, due)
				}
				for i, e := range w.Found {
					if e.Path != due[i].Path || e.Kind != due[i].Kind {
						t.Fatalf("watch of %+v found %v, due %v", w.topic.key, w.Found, due)
					}
				}
				if w.next = r + 1; w.Done != r {
					t.Fatalf("done is %d after revision %d", w.Done, r)
				}
			case changed != nil:
				if len(due) > 0 || w.leaders > 0 {
					t.Fatalf("watch of %+v found nothing, due %v and %d leaders", w.topic.key, due, w.leaders)
				}
				return true
			}
			if rng.IntN(4) == 0 {
				return true // simulate a slow consumer by leaving events unread
			}
		}
	}
	for range 400 {
		switch n := rng.IntN(20); {
		case n < 9: // publish a batch of up to three revisions
			var batch []state.Event
			for range rng.IntN(4) {
				revision++
				for range rng.IntN(4) {
					e := state.Event{Kind: state.EventKind(1 + rng.IntN(6)), Path: paths[rng.IntN(len(paths))], Revision: revision}
					e = state.Told(e.Kind, e.Path, e.Revision, &command.Entry{Path: e.Path, Data: make([]byte, rng.IntN(8))})
					batch = append(batch, e)
				}
				if rng.IntN(2) == 0 {
					batch = append(batch, state.Event{Kind: state.SessionOpened, Revision: revision})
				}
			}
			for _, e := range batch {
				if e.Kind <= state.LockContended {
					all = append(all, e)
				}
			}
			h.Publish(revision, batch)
			clear(batch) // the real caller reuses the slice, so the hub must not keep it
		case n < 12:
			key := Key{paths[rng.IntN(len(paths))], rng.IntN(2) == 0}
			from := uint64(0)
			if rng.IntN(2) == 0 {
				from = max(1, revision-min(revision, uint64(rng.IntN(25)))) + uint64(rng.IntN(3))
			}
			w, err := h.Register(key, from, revision, 10)
			if err != nil {
				full, past, future := len(watches) >= 10, from > 0 && from < oldest(), from > revision+1
				if errors.Is(err, fault.ErrOverloaded) != full || !full && !past && !future {
					t.Fatalf("register from %d at %d with %d watches, remembered from %d: %v", from, revision, len(watches), oldest(), err)
				}
				break
			}
			if from == 0 {
				from = revision + 1
			}
			watches = append(watches, &modelWatch{Watch: w, next: from})
		case n < 17 && len(watches) > 0:
			i := rng.IntN(len(watches))
			if !look(watches[i]) {
				watches[i].Close()
				watches = slices.Delete(watches, i, i+1)
			}
		case n == 17 && len(watches) > 0:
			i := rng.IntN(len(watches))
			watches[i].Close()
			watches[i].Close() // the consumer and its cancelled context may both close the watch
			watches = slices.Delete(watches, i, i+1)
		case n == 18:
			h.LeaderChanged()
			for _, w := range watches {
				w.leaders++
			}
		case n == 19 && rng.IntN(4) == 0:
			revision += uint64(rng.IntN(10))
			h.SnapshotInstalled(revision)
			all, base = nil, revision
			for _, w := range watches {
				// A watch that has returned everything up to the snapshot's revision has missed
				// nothing.
				w.jumped = w.jumped || w.Done < revision
				if rng.IntN(3) == 0 { // simulate a consumer that rereads the state and resumes the watch
					w.Rejoin()
					w.next, w.jumped, w.leaders = revision+1, false, 0
				}
			}
		}
		if got := h.Count(); got != len(watches) {
			t.Fatalf("%d watches, want %d", got, len(watches))
		}
	}
	for _, w := range watches {
		w.Close()
	}
	if h.mu.recursive != 0 || len(h.mu.topics) != 0 || h.Count() != 0 {
		t.Errorf("%d recursive topics, %d topics, %d watches are left", h.mu.recursive, len(h.mu.topics), h.Count())
	}
}

// A new watch receives only changes made after its starting revision, even if older changes are
// still waiting to be delivered.
func TestWatchSkipsEventsAlreadyInReadState(t *testing.T) {
	h := NewHub(1, HistoryBytes)
	w, err := h.Register(Key{"/", true}, 0, 3, 1)
	if err != nil {
		t.Fatal(err)
	}
	h.Publish(3, []state.Event{{Kind: state.Created, Path: "/a", Revision: 2}, {Kind: state.Created, Path: "/b", Revision: 3}})
	if _, changed, _, err := w.Poll(); changed == nil || err != nil || len(w.Found) > 0 {
		t.Errorf("found %v, %v, want nothing: it was readable before", w.Found, err)
	}
	h.Publish(4, []state.Event{{Kind: state.Created, Path: "/c", Revision: 4}})
	if _, _, _, err := w.Poll(); err != nil || len(w.Found) != 1 || w.Found[0].Path != "/c" {
		t.Errorf("found %v, %v, want /c", w.Found, err)
	}
}

// A node keeps only a bounded history of watch events in memory, however long its watches go
// unread.
func TestWatchHubMemoryIsBoundedByHistory(t *testing.T) {
	const limit = 100 * eventOverheadBytes
	h := NewHub(1, limit)
	var watches []*Watch
	for _, key := range []Key{{"/", true}, {"/a", true}, {"/a", false}, {"/a/b", false}, {"/quiet", false}} {
		w, err := h.Register(key, 0, 1, 10)
		if err != nil {
			t.Fatal(err)
		}
		watches = append(watches, w)
	}
	publish := func(revision uint64, path string) {
		h.Publish(revision, []state.Event{{Kind: state.Created, Path: path, Revision: revision}})
	}
	publish(2, "/a/b")
	for _, w := range watches[:4] {
		if _, _, _, err := w.Poll(); err != nil || len(w.Found) != 1 {
			t.Fatalf("found %v, %v", w.Found, err)
		}
		if _, _, _, err := w.Poll(); err != nil || w.Found[:1][0] != (state.Event{}) {
			t.Errorf("%+v keeps %v", w.topic.key, w.Found[:1][0])
		}
	}
	for r := uint64(3); r < 1000; r++ {
		publish(r, "/a/b")
	}
	for r := uint64(1000); r < 2000; r++ {
		publish(r, "/elsewhere")
	}
	if n := h.mu.history.end - h.mu.history.first; n > 100 || h.mu.bytes > limit {
		t.Errorf("the history has %d events, %d bytes", n, h.mu.bytes)
	}
	for key, topic := range h.mu.topics {
		if n := len(topic.log.numbers); uint64(n) > h.mu.history.end-h.mu.history.first || key.Path != "/" && n > 0 {
			t.Errorf("%+v has %d events", key, n)
		}
	}
	for _, w := range watches {
		_, _, _, err := w.Poll()
		if quiet := w.topic.key.Path == "/quiet"; errors.Is(err, fault.ErrLagged) == quiet {
			t.Errorf("%+v: %v", w.topic.key, err)
		}
	}
}

// BenchmarkWatchPublish measures publishing one event with 0, 1 and 100,000 watches.
func BenchmarkWatchPublish(b *testing.B) {
	for _, watches := range []int{0, 1, 100_000} {
		b.Run(fmt.Sprintf("watches=%d", watches), func(b *testing.B) {
			h := NewHub(1, HistoryBytes)
			for i := range watches {
				if _, err := h.Register(Key{[]string{"/a/b/c", "/a", "/"}[i%3], i%2 == 0}, 0, 1, watches); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportAllocs()
			revision := uint64(1)
			for b.Loop() {
				revision++
				h.Publish(revision, []state.Event{state.Told(state.Modified, "/a/b/c", revision, &command.Entry{Data: make([]byte, 100)})})
			}
		})
	}
}

// When a follower installs a Raft snapshot, a watch on that follower fails only if the watch may
// have missed changes.
func TestWatchFromSnapshotStateMissesNothing(t *testing.T) {
	// Both watches are open before the snapshot of revision 20 is installed. The early watch starts
	// after revision 1, and the late watch starts after revision 20.
	h := NewHub(1, 1<<20)
	register := func(seen uint64) *Watch {
		w, err := h.Register(Key{Path: "/a"}, 0, seen, 10)
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	early, late := register(1), register(20)
	h.SnapshotInstalled(20)
	h.Publish(21, []state.Event{{Kind: state.Modified, Path: "/a", Revision: 21}})
	if _, _, _, err := early.Poll(); !errors.Is(err, fault.ErrLagged) {
		t.Errorf("one that missed what led to the snapshot: %v", err)
	}
	if _, _, _, err := late.Poll(); err != nil || len(late.Found) != 1 || late.Found[0].Revision != 21 {
		t.Errorf("one that missed nothing: %v, %v", late.Found, err)
	}
}

// When a large tree is deleted at once, watches on other paths miss nothing, and watches on the
// tree get all events or ErrLagged.
func TestLargeDeleteLagsOnlyItsOwnWatches(t *testing.T) {
	const room = 100 // capacity of the history, in events
	for _, entries := range []int{room - 10, room + 10} {
		h := NewHub(1, room*(eventOverheadBytes+8))
		watch := func(key Key, from uint64) *Watch {
			w, err := h.Register(key, from, 0, 10)
			if err != nil {
				t.Fatalf("%d entries, %+v from %d: %v", entries, key, from, err)
			}
			return w
		}
		other, tree, above := watch(Key{"/other", false}, 0), watch(Key{"/t", true}, 0), watch(Key{"/", true}, 0)
		const at = 32 // revision at which the tree is deleted
		for revision := uint64(2); revision < at; revision++ {
			h.Publish(revision, []state.Event{{Kind: state.Modified, Path: "/other", Revision: revision}})
		}
		burst := []state.Event{{Kind: state.SessionEnded, Session: 1, Revision: at}}
		for i := range entries {
			burst = append(burst, state.Event{Kind: state.Deleted, Path: fmt.Sprintf("/t/%03d", i), Revision: at})
		}
		h.Publish(at, burst)
		h.Publish(at+1, []state.Event{{Kind: state.Modified, Path: "/other", Revision: at + 1}})
		for _, w := range []*Watch{other, watch(Key{"/other", true}, 2)} {
			for revision := uint64(2); revision <= at+1; revision++ {
				if revision == at {
					continue
				}
				if _, _, _, err := w.Poll(); err != nil || len(w.Found) != 1 || w.Found[0].Revision != revision {
					t.Errorf("%d entries: a watch of something else at %d: %d events, %v", entries, revision, len(w.Found), err)
				}
			}
		}
		_, _, _, err := tree.Poll()
		if whole := entries < room; whole && (err != nil || len(tree.Found) != entries) || !whole && !errors.Is(err, fault.ErrLagged) {
			t.Errorf("%d entries: a watch of the tree: %d events, %v", entries, len(tree.Found), err)
		}
		if entries < room {
			continue
		}
		if _, _, _, err := above.Poll(); !errors.Is(err, fault.ErrLagged) {
			t.Errorf("a watch of everything: %v", err)
		}
		for _, key := range []Key{{"/t", false}, {"/t/001", false}, {"/", true}} {
			if _, err := h.Register(key, at, 0, 10); !errors.Is(err, fault.ErrLagged) {
				t.Errorf("%+v from then on: %v", key, err)
			}
			watch(key, at+1).Close()
		}
	}
}

// A watch that begins in the past skips the changes of other keys, and still finds all of its own.
func TestResumedWatchSkipsChangesOfOtherKeys(t *testing.T) {
	const last = 50_000
	own := []uint64{2, chunkEvents, chunkEvents + 1, 20_000, last - 5*chunkEvents}
	h := NewHub(0, HistoryBytes)
	for revision := uint64(1); revision <= last; revision++ {
		path := fmt.Sprint("/other/", revision)
		if slices.Contains(own, revision) {
			path = "/own/dir/key"
		}
		h.Publish(revision, []state.Event{{Kind: state.Modified, Path: path, Revision: revision}})
	}
	for _, key := range []Key{{"/own/dir/key", false}, {"/own/dir", false}, {"/own", true}} {
		w, err := h.Register(key, 1, last, 10)
		if err != nil {
			t.Fatal(err)
		}
		var got []uint64
		polls := 0 // each scans at most scanRevisionsMax revisions
		for waits := false; !waits; polls++ {
			_, changed, _, err := w.Poll()
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range w.Found {
				got = append(got, e.Revision)
			}
			waits = changed != nil && len(w.Found) == 0
		}
		if !slices.Equal(got, own) || w.Done != last {
			t.Errorf("%+v: got the revisions %v, and is done up to %d; want %v and %d", key, got, w.Done, own, last)
		}
		if all := last / scanRevisionsMax; polls > all/5 {
			t.Errorf("%+v: got %d polls, and scanning the whole history takes %d", key, polls, all)
		}
	}
}
