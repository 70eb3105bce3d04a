package member

import (
	"context"
	"errors"
	"math"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/watch"
)

// One query serves GetTree and ObserveTree: "the files below this path; I have revision R of epoch E".
// The member keeps nothing between two queries, so a loop can continue at any member.
//
// Each response brings the reader to one state S, which is taken after a linearizable read. A whole
// tree is a walk of S. For changes, the member takes all events after R up to the revision of S, and
// looks up their paths in S. A file changes only with an event of its own or of a child, so the
// reader's other files are the same in S. If an event is forgotten or unreadable, or E is another
// epoch, the member walks S instead. Rights are checked in S too.

// errChangesUnknown means that the events cannot tell a reader what has changed.
var errChangesUnknown = errors.New("the events are forgotten or unreadable")

// NewTurn returns a call's access to this node's turns for large work.
func (n *Node) NewTurn() pace.Turn { return n.turns.NewTurn() }

// Tree reads a subtree for this node's own callers.
func (n *Node) Tree(ctx context.Context, request *cell.TreeRequest) (state.Subtree, error) {
	q := request.Query()
	if err := n.BeginTreeRead(ctx, q); err != nil {
		return state.Subtree{}, err
	}
	update, err := n.AwaitTreeUpdate(ctx, n.opts.ID, q, nil)
	if err != nil {
		return state.Subtree{}, err
	}
	// The caller's copy is built in this process, so that work competes with Raft too.
	work := update.Len()
	if !update.OnlyChanges {
		work += request.Last.Len()
	}
	turn := n.NewTurn()
	if err := turn.TakeFor(ctx, work); err != nil {
		return state.Subtree{}, err
	}
	tree := request.Last.Apply(&update)
	turn.Release()
	if n.Stopped() { // The Client may be in a new cell by now, where this revision means nothing.
		return state.Subtree{}, n.StopCause()
	}
	return tree, nil
}

// BeginTreeRead waits until this node has every write that was acknowledged before the call. It
// refuses a new loop with cell.ErrTooManyWatches if the node has Limits.Watchers watches.
func (n *Node) BeginTreeRead(ctx context.Context, q wire.TreeQuery) error {
	if q.Since != 0 {
		_, err := n.Read(ctx) // As for a watch, the metrics count only the start of a loop.
		return err
	}
	if _, err := n.ReadMeasured(ctx); err != nil {
		return err
	}
	if q.Follows && n.watches.Count() >= n.opts.Limits.Watchers {
		n.reportRefusedWatch(cell.ErrTooManyWatches)
		return cell.ErrTooManyWatches
	}
	return nil
}

// AwaitTreeUpdate responds to q, after BeginTreeRead. If the reader has a tree, it waits until a file
// may have changed, or respond is closed. It returns ErrPermission, the error of ctx, or the reason why
// the node has stopped.
func (n *Node) AwaitTreeUpdate(
	ctx context.Context, principal string, q wire.TreeQuery, respond <-chan struct{},
) (update state.SubtreeUpdate, err error) {
	if err = errChangesUnknown; hasTreeOfEpoch(q, n.Root()) {
		update, err = n.awaitTreeChanges(ctx, principal, q, respond)
	}
	if errors.Is(err, errChangesUnknown) {
		update, err = n.readWholeTree(ctx, principal, q)
	}
	if err == nil {
		err = n.awaitRelease(ctx, update.Revision, command.ReachTree, q.Path)
	}
	return update, err
}

// hasTreeOfEpoch reports whether the reader has a tree whose revisions can be compared with root's.
func hasTreeOfEpoch(q wire.TreeQuery, root *state.State) bool {
	return q.Since != 0 && q.Epoch == root.Epoch()
}

// awaitTreeChanges is AwaitTreeUpdate as far as the events can tell.
func (n *Node) awaitTreeChanges(
	ctx context.Context, principal string, q wire.TreeQuery, respond <-chan struct{},
) (state.SubtreeUpdate, error) {
	// Limits.Watchers was checked when the loop began, and must not end it now.
	key := watch.Key{Path: q.Path, Recursive: true}
	w, err := n.watches.Register(key, q.Since+1, n.Root().Revision(), math.MaxInt)
	if err != nil {
		return state.SubtreeUpdate{}, errChangesUnknown
	}
	defer w.Close()
	w.Turn = n.NewTurn()
	defer w.Turn.Release()
	for isDue := false; ; {
		root := n.Root()
		span, err := w.TakeUpTo(ctx, root.Revision(), n.Halted(), n.StopCause)
		if errors.Is(err, fault.ErrLagged) || !hasTreeOfEpoch(q, root) {
			return state.SubtreeUpdate{}, errChangesUnknown
		}
		if err != nil {
			return state.SubtreeUpdate{}, err
		}
		update, ok := root.ReadSubtreeChanges(principal, q.Path, q.Since, span.Events)
		if !ok {
			return state.SubtreeUpdate{}, errChangesUnknown
		}
		if update.Len() > 0 || isDue {
			return update, nil
		}
		w.Turn.Release()
		select {
		case <-span.Changed:
		case <-span.All:
		case <-respond:
			isDue = true // Look once more, so that the reader gets the present revision.
		case <-ctx.Done():
			return state.SubtreeUpdate{}, ctx.Err()
		case <-n.Halted():
			return state.SubtreeUpdate{}, n.StopCause()
		}
	}
}

// readWholeTree walks the tree, and returns all files unless the reader has them already.
func (n *Node) readWholeTree(ctx context.Context, principal string, q wire.TreeQuery) (state.SubtreeUpdate, error) {
	turn := n.NewTurn()
	if err := turn.TakeFor(ctx, n.Root().CountKeys(q.Path, pace.SmallWork+1)); err != nil {
		return state.SubtreeUpdate{}, err
	}
	defer turn.Release()
	root := n.Root()
	update, denied := root.ReadSubtree(principal, q.Path)
	if denied != "" {
		return state.SubtreeUpdate{}, rule.PermissionError(principal, denied, command.RightRead)
	}
	// Without this check, a quiet tree that takes longer to fetch than the history of events lasts
	// would be fetched forever.
	if hasTreeOfEpoch(q, root) && update.Sum() == state.SubtreeSum(q.Sum) {
		return state.SubtreeUpdate{Revision: update.Revision, Epoch: update.Epoch, OnlyChanges: true}, nil
	}
	return update, nil
}
