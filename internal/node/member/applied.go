package member

import (
	"context"
	"fmt"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// publish makes a root readable and wakes those who wait for it.
func (n *Node) publish(root *state.State) {
	n.root.Store(root)
	n.mu.Lock()
	if n.mu.changed != nil {
		close(n.mu.changed)
		n.mu.changed = nil
	}
	n.mu.Unlock()
}

// at waits until everything up to index is applied here and returns a root that has it.
func (n *Node) at(ctx context.Context, index uint64) (*state.State, error) {
	return n.wait(ctx, func(root *state.State) bool { return root.Index() >= index })
}

// atRevision waits for a revision instead.
func (n *Node) atRevision(ctx context.Context, revision uint64) (*state.State, error) {
	return n.wait(ctx, func(root *state.State) bool { return root.Revision() >= revision })
}

func (n *Node) wait(ctx context.Context, has func(*state.State) bool) (*state.State, error) {
	for {
		if root := n.root.Load(); has(root) {
			return root, nil
		}
		n.mu.Lock()
		if n.mu.changed == nil {
			n.mu.changed = make(chan struct{})
		}
		changed := n.mu.changed
		n.mu.Unlock()
		// Once more: the root may have changed before there was a channel to close.
		if root := n.root.Load(); has(root) {
			return root, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-n.Halted():
			return nil, n.StopCause()
		}
	}
}

// Answer is what came of one entry of this process's own.
type Answer struct {
	Number  uint64
	Results []command.Result
}

// Ours reports whether an entry of this origin came from this process, which then waits for its results.
func (n *Node) Ours(origin uint64) bool { return origin == n.proposer.origin }

// Applied takes what the state machine made of entries. It keeps neither events nor answers: their room is used again. The order
// is a promise: first the new state is readable, then those who wait for an index, then events, then the results of the commands.
func (n *Node) Applied(root *state.State, events []state.Event, answers []Answer) {
	before := n.root.Load()
	n.publish(root)
	n.marks.Passed(root)
	current := n.freshness.known.Load() // before updateAge: the batch with which this node catches up may be old
	n.updateAge(root)
	if len(events) > 0 {
		t := n.term.Load()
		if t != nil {
			t.Happened(root, events)
		}
		n.opts.Listener.Applied(Batch{Before: before, After: root, Events: events, Current: current, Leads: t != nil})
		n.opts.Happened(events)
	}
	n.watches.Publish(root.Revision(), events)
	for _, a := range answers {
		n.proposer.deliver(a.Number, a.Results)
	}
	n.compactor.grew()
}

// Replaced takes a state that came without its events, from a snapshot.
func (n *Node) Replaced(root *state.State) {
	n.publish(root)
	n.marks.Jumped(root)
	n.updateAge(root)
	n.opts.Jumped(root)
	n.watches.Jumped(root.Revision())
}

// answerMarks gives the leader, who audits the members, this node's marks. The question has the marks of a majority. A node
// whose marks differ from them stops.
func (n *Node) answerMarks(_ context.Context, _ transport.PeerInfo, b []byte) ([]byte, error) {
	found, err := state.ParseMarks(b)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", wire.ErrMessage, err)
	}
	if n.raft.Load() == nil {
		return nil, transport.ErrNotFounded
	}
	if err := n.marks.Differ(found); err != nil {
		n.Fail(err)
		return nil, err
	}
	return state.AppendMarks(nil, n.marks.Newest()), nil
}
