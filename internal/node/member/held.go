package member

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/candidacy"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/watch"
	"github.com/chubbygo/chubby/internal/transport"
)

// With a mirror, nobody learns of a lasting change before every later cell is sure to have it:
//
//  1. Each member notes the paths of such changes before their state becomes readable. It holds them until their
//     revision is released. The changes in a snapshot are unknown, so it holds all paths for them.
//  2. A result, an answer or an event leaves the member only when no change up to its revision is held at its path, or
//     below it if it shows children. Only the response is late, so reads, caches and retries keep their arguments.
//  3. A revision is released when the saver says so (mirror/argument.go, step 21). That is a fact about committed
//     entries, so members may pass it on in any order, and in any term.
//  4. Locks, sessions and the values of leaders do not wait, because they end with the cell. If a lock moves after its
//     holder's uncertain write, the next holder's read of that key waits by step 2. A saved state has all earlier writes too.
//  5. Rights apply at once. A write that an unsaved right allows is saved after that right.
//
// With Join, the Raft leader also releases what the store has not taken within savePatience, unless it is the only voter.

const (
	savePatience = 2 * time.Second
	heldBytesMax = 16 << 20 // beyond it, the changes count as unknown
	allHeld      = math.MaxUint64
)

var errUnsaved = fmt.Errorf("%w: the mirror's store has yet to save a write of this key", fault.ErrNoQuorum)

// heldWrites has the changes that are applied and not released. A nil one holds nothing.
type heldWrites struct {
	oldest atomic.Uint64 // no smaller revision is held; 0 if none is
	saved  atomic.Uint64 // the newest revision that is known to be saved; on a follower, by that follower
	asked  atomic.Uint64 // FastGet has asked the Raft leader for releases after this revision
	due    chan struct{} // cap 1: wakes runReleases
	first  uint64        // the index of the first state on this node's disk, if the mirror has its keys; set before Raft runs

	wakeReaders func() // those in Node.awaitRoot

	mu struct {
		sync.RWMutex
		released, last uint64
		unknown        uint64 // the changes up to this revision may be at any path
		freeTerm       uint64 // a term whose Raft leader holds nothing
		queue          []heldChange
		bytes          int64
		keys           map[string]heldKey
		moved          chan struct{} // closed and replaced by each release
		stopAsking     func()        // ends askSaved, so that a follower that saves tells its news
	}
}

type heldChange struct {
	state.Event
	after time.Duration // by Clock.Boot; nobody has confirmed the change before
}

type heldKey struct {
	at, below uint64        // the revisions of the last changes at the path, and below it
	shown     command.Entry // from before the held changes at the path
}

func newHeldWrites(wakeReaders func()) *heldWrites {
	h := &heldWrites{due: make(chan struct{}, 1), wakeReaders: wakeReaders}
	h.mu.keys, h.mu.moved, h.mu.stopAsking = map[string]heldKey{}, make(chan struct{}), func() {}
	return h
}

// add notes the events that lead from before to root.
func (h *heldWrites) add(before, root *state.State, events []state.Event, after time.Duration) {
	if h == nil || root.DataIndex() == before.DataIndex() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, e := range events {
		if !e.Lasts || root.Term() == h.mu.freeTerm {
			continue
		}
		k := h.mu.keys[e.Path]
		if k.at == 0 {
			k.shown, _ = before.Get(e.Path)
		}
		k.at = e.Revision
		h.mu.keys[e.Path] = k
		for path := e.Path; path != "/"; h.mu.keys[path] = k {
			path = watch.Parent(path)
			k = h.mu.keys[path]
			k.below = e.Revision
		}
		h.mu.queue, h.mu.last, h.mu.bytes = append(h.mu.queue, heldChange{e, after}), e.Revision, h.mu.bytes+heldSize(&e)
	}
	if h.mu.bytes > heldBytesMax {
		h.mu.unknown, h.mu.queue, h.mu.keys, h.mu.bytes = h.mu.last, nil, map[string]heldKey{}, 0
	}
	h.dropReleasedLocked()
}

func heldSize(e *state.Event) int64 { return 512 + e.Bytes() }

// holdSnapshot is called before root becomes readable.
func (n *Node) holdSnapshot(root *state.State) {
	if n.held == nil {
		return
	}
	if root.Index() <= n.held.first {
		n.NoteSaved(root.Revision())
	}
	n.held.mu.Lock()
	defer n.held.mu.Unlock()
	n.held.mu.unknown, n.held.mu.last = root.Revision(), root.Revision()
	n.held.dropReleasedLocked()
}

// NoteSaved releases the changes up to a revision that the mirror has.
func (n *Node) NoteSaved(revision uint64) {
	if h := n.held; h != nil && revision > h.saved.Load() {
		h.mu.Lock()
		h.saved.Store(max(h.saved.Load(), revision))
		h.mu.stopAsking()
		h.mu.Unlock()
		h.release(revision)
	}
}

func (h *heldWrites) release(revision uint64) {
	defer h.wakeReaders()
	h.mu.Lock()
	defer h.mu.Unlock()
	if revision == allHeld {
		revision = h.mu.last
	}
	h.mu.released = max(h.mu.released, revision)
	h.dropReleasedLocked()
	close(h.mu.moved)
	h.mu.moved = make(chan struct{})
}

func (h *heldWrites) dropReleasedLocked() {
	for ; len(h.mu.queue) > 0 && h.mu.queue[0].Revision <= h.mu.released; h.mu.queue = h.mu.queue[1:] {
		e := &h.mu.queue[0].Event
		if k := h.mu.keys[e.Path]; k.at > 0 {
			if k.shown = e.Entry(); k.at <= h.mu.released {
				k.at = 0
			}
			h.mu.keys[e.Path] = k
		}
		for path, last := e.Path, ""; path != last; path, last = watch.Parent(path), path {
			if k := h.mu.keys[path]; max(k.at, k.below) <= h.mu.released {
				delete(h.mu.keys, path)
			}
		}
		h.mu.bytes, *e = h.mu.bytes-heldSize(e), state.Event{}
	}
	switch life.Wake(h.due); {
	case h.mu.unknown > h.mu.released:
		h.oldest.Store(h.mu.released + 1)
	case len(h.mu.queue) > 0:
		h.oldest.Store(h.mu.queue[0].Revision)
	default:
		h.oldest.Store(0)
	}
}

// holds returns nil if what a readable revision has at path may be shown. Otherwise ask again when the result is closed.
// With ReachEntry, the children of a file do not count: it is an election's, and its leader must stay known.
func (n *Node) holds(path string, revision uint64, reach command.Reach) <-chan struct{} {
	h := n.held
	if h == nil || revision <= h.oldest.Load()-1 { // 0 wraps around.
		return nil
	}
	h.mu.RLock()
	defer h.mu.RUnlock()
	k := h.mu.keys[path]
	if k.below > 0 && reach == command.ReachEntry {
		if e, ok := n.Root().Get(path); ok && !e.Stat.Dir {
			k.below = 0
		}
	}
	last := max(k.at, k.below)
	if !strings.Contains(path, candidacy.Dir("")) { // Candidates are ephemeral, and must see each other.
		last = max(last, h.mu.unknown)
	}
	if min(last, revision) <= h.oldest.Load()-1 {
		return nil
	}
	return h.mu.moved
}

// awaitRelease waits until what revision has at these paths may be shown.
func (n *Node) awaitRelease(ctx context.Context, revision uint64, reach command.Reach, paths ...string) error {
	if n.held == nil {
		return nil
	}
	if _, err := n.awaitRevision(ctx, revision); err != nil { // A result can arrive before its entry.
		if ctx.Err() != nil {
			err = n.Explain(err)
		}
		return err
	}
	for _, path := range paths {
		for moved := n.holds(path, revision, reach); moved != nil; moved = n.holds(path, revision, reach) {
			life.Wake(n.held.due)
			select {
			case <-moved:
			case <-ctx.Done():
				return fmt.Errorf("%w: %w", errUnsaved, ctx.Err())
			case <-n.Halted():
				return n.StopCause()
			}
		}
	}
	return nil
}

// awaitAnswer waits until root may answer q, and returns root. An election's next leader need not wait for the unsaved
// contents that its value replaces, so the result may be a later state.
func (n *Node) awaitAnswer(ctx context.Context, q *wire.Query, root *state.State) (*state.State, error) {
	switch {
	case n.holds(q.Path, root.Revision(), command.ReachTree) == nil,
		q.Kind == wire.QueryLock, q.Kind == wire.QueryGrant, q.Kind == wire.QueryHolds:
		return root, nil
	case q.Kind == wire.QueryList:
		return root, n.awaitRelease(ctx, root.Revision(), command.ReachTree, q.Path)
	case q.Kind != wire.QueryLeader:
		return root, n.awaitRelease(ctx, root.Revision(), command.ReachEntry, q.Path)
	}
	now, err := n.awaitRoot(ctx, func(now *state.State) bool {
		return now.IsPublished(q.Path) || n.holds(q.Path, root.Revision(), command.ReachEntry) == nil
	})
	if err == nil && now.IsPublished(q.Path) {
		root = now
	} else if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", errUnsaved, err)
	}
	return root, err
}

// awaitResult waits until the sender of a command that is not urgent may have its result.
func (n *Node) awaitResult(ctx context.Context, raw []byte, r *command.Result) error {
	var c command.Command
	err, paths := command.Decode(raw, &c), []string{"/"}
	switch isAnnulment := c.Kind == command.KindUnlock && c.LockSeq == 0; {
	case r.Code == command.WindowFull || c.IsPublish():
		return nil
	case c.Kind.IsWrite():
		paths = c.ResultPaths()
		n.opts.Owner.Executed(c.Session, c.Seq)
	case !isAnnulment || r.Code == command.NotHeld: // An annulment that has come second gets the result of some write.
		return err
	}
	if err := n.awaitRelease(ctx, r.Revision, command.ReachEntry, paths...); err != nil {
		n.opts.Listener.Failed(err)
		return fault.AddUncertain(err)
	}
	return nil
}

// hideHeld gives FastGet the entry from before its held changes, because FastGet must work without a quorum. A caller
// that has seen a later revision, such as its grant of a lock, is owed what was confirmed before. So a follower asks once.
func (n *Node) hideHeld(ctx context.Context, path string, seen uint64, g *cell.StaleEntry) error {
	h := n.held
	if r := n.proposer.route(); r.term == nil && r.server != "" && seen > max(h.asked.Load(), h.oldest.Load()-1) {
		soon, cancel := context.WithTimeout(ctx, n.opts.HeartbeatTimeout)
		_ = n.askLeaderSaved(soon, r, 0, 0) // Without a response, Age tells the rest.
		if cancel(); ctx.Err() == nil {
			h.asked.Store(seen)
		}
	}
	h.mu.RLock()
	k, isUnknown := h.mu.keys[path], h.mu.unknown > h.mu.released
	if k.at > 0 && !isUnknown {
		g.Entry, g.Revision, g.Age = k.shown, seen, max(g.Age, n.clock.Boot()-h.mu.queue[0].after)
	}
	if h.mu.RUnlock(); isUnknown {
		return n.awaitRelease(ctx, g.Revision, command.ReachEntry, path)
	}
	return nil
}

// runReleases has a follower ask the Raft leader for releases, and the leader wake its saver, until the node stops.
func (n *Node) runReleases() {
	h, pause := n.held, pace.Retries()
	var told, waived uint64 // h.saved as the leader knows it, and plus 1 as it was when the patience ended
	var patience <-chan time.Time
	for r, oldest := (route{}), uint64(0); n.Life().Err() == nil; {
		if life.IsClosed(r.changed) || r.changed == nil {
			r, told = n.proposer.route(), 0
		}
		if now := h.oldest.Load(); now != oldest {
			oldest, patience = now, nil
		}
		var retry <-chan time.Time
		due := h.due
		switch saved := h.saved.Load(); {
		case r.term != nil && oldest > 0:
			if life.Wake(n.opts.SaveDue); n.opts.Head == nil && waived == saved+1 && n.hasOtherVoters() {
				h.release(allHeld)
			} else if n.opts.Head == nil && patience == nil {
				patience = time.After(savePatience)
			}
		case r.term == nil && r.server != "" && (oldest > 0 || saved > told):
			var err error
			if told, err = n.askSaved(r, oldest); err == nil || h.saved.Load() > saved {
				pause.Reset()
				continue
			}
			retry, due = time.After(pause.Next()), nil
		}
		select {
		case <-patience:
			if saved := h.saved.Load(); r.term != nil && waived != saved+1 && n.hasOtherVoters() {
				waived = saved + 1
				n.log.Warn("the mirror is late, so the replicas confirm changes without it until its next save")
			}
			patience = nil
		case <-due:
		case <-retry:
		case <-r.changed:
		case <-n.Life().Done():
		}
	}
}

func (n *Node) hasOtherVoters() bool {
	return slices.ContainsFunc(witness.Nodes(n.Committed()).Servers, func(s raft.Server) bool {
		return s.Suffrage == raft.Voter && s.ID != n.server
	})
}

// askSaved waits until the Raft leader has released a revision, and returns what it has told that leader.
func (n *Node) askSaved(r route, revision uint64) (saved uint64, _ error) {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	n.held.mu.Lock()
	saved, n.held.mu.stopAsking = n.held.saved.Load(), cancel
	n.held.mu.Unlock()
	if err := n.askLeaderSaved(ctx, r, saved, revision); err != nil {
		return 0, err
	}
	return saved, nil
}

func (n *Node) askLeaderSaved(ctx context.Context, r route, saved, revision uint64) error {
	h, term := n.held, n.Root().Term()
	question := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, saved), revision)
	switch answer, err := n.transport.Call(ctx, r.server, wire.KindSaved, question); {
	case err == nil && len(answer) == 8:
		h.release(binary.LittleEndian.Uint64(answer))
	case err == nil, errors.Is(err, transport.ErrNoHandler): // The leader has no mirror, a relaxed Sync, or an older release.
		h.mu.Lock()
		h.mu.freeTerm = term
		h.mu.Unlock()
		h.release(allHeld)
	default:
		return err
	}
	return nil
}

// answerSaved is the Raft leader's side of askSaved.
func (n *Node) answerSaved(ctx context.Context, _ transport.PeerInfo, question []byte) ([]byte, error) {
	switch {
	case len(question) != 16:
		return nil, wire.ErrMessage
	case n.proposer.route().term == nil:
		return nil, transport.ErrNotLeader
	case n.held == nil:
		return nil, nil
	}
	n.NoteSaved(binary.LittleEndian.Uint64(question))
	if err := n.awaitRelease(ctx, binary.LittleEndian.Uint64(question[8:]), command.ReachTree, "/"); err != nil {
		return nil, err
	}
	applied := n.Root().Revision() // first, because its changes are held before it is readable
	return binary.LittleEndian.AppendUint64(nil, min(applied, n.held.oldest.Load()-1)), nil
}
