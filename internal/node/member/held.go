package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/watch"
)

// This file makes responses wait for the changes that the cell's mirror lacks. Package held has the argument.

// longHold is after how long a write's session learns that the write only waits for the mirror. Most saves take less,
// so most writes cost no further message, and count against overload until they return.
const longHold = 100 * time.Millisecond

// holdEvents is called before root, which the events have made from before, becomes readable.
func (n *Node) holdEvents(before, root *state.State, events []state.Event) {
	if n.held != nil && root.LastingIndex() != before.LastingIndex() && root.Term() != n.releases.freeTerm.Load() {
		n.held.Add(before, events, time.Duration(n.freshness.confirmedAt.Load()))
	}
}

// holdSnapshot is called before the state of a snapshot becomes readable.
func (n *Node) holdSnapshot(root *state.State) {
	if n.held == nil {
		return
	}
	if root.Index() <= n.releases.savedIndex {
		n.NoteSaved(root.Revision())
	}
	n.held.AddUnknown(root.Revision())
}

// holds returns nil if what an applied revision has at path may be shown. Otherwise ask again when the result is closed.
// The entry of a directory shows its children, so these count with any reach. Those of a file count only with
// ReachTree, because a file with children is an election's, whose leader must stay known.
func (n *Node) holds(path string, revision uint64, reach command.Reach) <-chan struct{} {
	if n.held == nil || n.held.Holds(path, revision, command.ReachTree) == nil {
		return nil
	}
	if e, ok := n.Root().Get(path); !ok || e.Stat.Dir {
		reach = command.ReachTree
	}
	return n.held.Holds(path, revision, reach)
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
			select {
			case <-moved:
			case <-ctx.Done():
				return n.explainUnsaved(ctx.Err())
			case <-n.Halted():
				return n.StopCause()
			}
		}
	}
	return nil
}

// explainUnsaved adds to a context's error that the call has waited for the store. The result matches ErrNoQuorum, so
// that callers treat it like any other outage.
func (n *Node) explainUnsaved(err error) error {
	if cause := n.opts.Owner.StoreError(); cause != nil {
		return fmt.Errorf("%w: %w: %w: %v", fault.ErrNoQuorum, err, cell.ErrUnsaved, cause)
	}
	return fmt.Errorf("%w: %w: %w", fault.ErrNoQuorum, err, cell.ErrUnsaved)
}

// awaitResult returns the result of the encoded command when its sender may have it.
func (n *Node) awaitResult(ctx context.Context, raw []byte, urgent bool, r command.Result) (command.Result, error) {
	var c command.Command
	if n.held == nil || urgent || command.Decode(raw, &c) != nil { // An urgent command only releases something.
		return r, nil
	}
	paths, reach := resultPaths(&c, &r)
	if len(paths) == 0 {
		return r, nil
	}
	soon, cancel := context.WithTimeout(ctx, longHold)
	defer cancel()
	err := n.awaitRelease(soon, r.Revision, reach, paths...)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		n.opts.Owner.Executed(c.Session, c.Seq)
		err = n.awaitRelease(ctx, r.Revision, reach, paths...)
	}
	if err != nil {
		n.opts.Listener.Failed(err)
		return command.Result{}, fault.AddUncertain(err)
	}
	return r, nil
}

// resultPaths returns the paths about whose entries the result r of c says something.
func resultPaths(c *command.Command, r *command.Result) ([]string, command.Reach) {
	switch {
	case r.Code == command.WindowFull, r.Code == command.SessionExpired, r.Code == command.Old, c.IsPublish():
	case c.Kind.IsWrite() && r.Code == command.OK:
		return c.ResultPaths(), command.ReachEntry
	case c.Kind.IsWrite() && r.Code == command.NotDir && r.Path != "": // It names the file that is in the way.
		return append(c.ResultPaths(), r.Path), command.ReachEntry
	case c.Kind.IsWrite(): // A Delete fails for a child.
		return c.ResultPaths(), command.ReachTree
	case cell.IsAnnulment(c) && r.Code != command.NotHeld: // It has come second, and has the result of an unknown write.
		return []string{"/"}, command.ReachTree
	}
	return nil, command.ReachEntry
}

// awaitAnswer waits until root may answer q, and returns the answer's state, which may be a later one.
func (n *Node) awaitAnswer(ctx context.Context, q *wire.Query, root *state.State) (*state.State, error) {
	switch {
	case q.Kind == wire.QueryLock, q.Kind == wire.QueryGrant, q.Kind == wire.QueryHolds,
		n.holds(q.Path, root.Revision(), command.ReachTree) == nil:
		return root, nil
	case q.Kind == wire.QueryLists && n.held.Holds(q.Path, root.Revision(), command.ReachEntry) == nil: // It shows no children.
		return root, nil
	case q.Kind == wire.QueryList:
		return root, n.awaitRelease(ctx, root.Revision(), command.ReachTree, q.Path)
	case q.Kind != wire.QueryLeader:
		return root, n.awaitRelease(ctx, root.Revision(), command.ReachEntry, q.Path)
	}
	// The next leader's grant can make the unsaved contents irrelevant, and nobody should learn of that leader late.
	var answering *state.State
	_, err := n.awaitRoot(ctx, func(now *state.State) bool {
		if n.holds(q.Path, root.Revision(), command.ReachEntry) == nil {
			answering = root
		} else if now.IsPublished(q.Path) || q.OnlyLeader && !now.IsWrittenSinceGrant(q.Path) {
			answering = now
		}
		return answering != nil
	})
	if err != nil && ctx.Err() != nil {
		err = n.explainUnsaved(err)
	}
	return answering, err
}

// holdWatch makes the events of a new watch of path wait. A watch that begins at the present would not report the
// changes that are held now, and FastGet would not show them either. So holdWatch waits for these.
func (n *Node) holdWatch(ctx context.Context, w *watch.Watch, path string, from uint64) error {
	if n.held == nil || cell.IsWakeOnly(ctx) {
		return nil
	}
	w.Holds = func(path string, revision uint64) <-chan struct{} { return n.holds(path, revision, command.ReachEntry) }
	if from != 0 {
		return nil
	}
	return n.awaitRelease(ctx, w.Done, command.ReachTree, path)
}

// hideHeld gives FastGet the entry from before its held changes, because FastGet must work without a quorum. A caller
// that has seen a later revision, such as its grant of a lock, is owed what was confirmed before. So a follower first
// asks the Raft leader, once.
func (n *Node) hideHeld(ctx context.Context, path string, seen uint64, g *cell.StaleEntry) error {
	if n.held.MayHold(seen) && seen > n.releases.askedAfter.Load() {
		n.refreshReleases(ctx, seen)
	}
	if previous, currentAt, ok := n.held.Previous(path); ok {
		g.Entry, g.Revision, g.Age = previous, seen, max(g.Age, n.clock.Boot()-currentAt)
		return nil
	}
	if n.held.Holds(path, g.Revision, command.ReachEntry) == nil { // FastGet shows no children.
		return nil
	}
	return n.awaitRelease(ctx, g.Revision, command.ReachEntry, path)
}
