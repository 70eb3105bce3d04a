package pace

import "context"

// SmallWork is the most keys or events that a call handles without a turn. They take well under a
// millisecond.
const SmallWork = 512

// Turns lets one call at a time do work that grows with the number of keys. Go shares the CPU evenly
// between goroutines, so if a hundred readers did such work at once, heartbeats and KeepAlives would
// wait behind all of them, and the cell would lose its Raft leader.
//
// Calls get the turn in the order in which they ask. The queue has only calls that are running, so
// the limits on calls and watches bound it.
type Turns struct {
	taken chan struct{} // has an element while a call has the turn
	node  Stoppable
}

// Stoppable is the node whose calls take turns.
type Stoppable interface {
	Halted() <-chan struct{}
	StopCause() error
}

// NewTurns returns Turns that nobody has taken.
func NewTurns(node Stoppable) *Turns {
	return &Turns{taken: make(chan struct{}, 1), node: node}
}

// NewTurn returns a Turn that is not taken yet.
func (t *Turns) NewTurn() Turn { return Turn{turns: t} }

// Turn is one goroutine's use of Turns. While the goroutine has the turn, it only computes: it must
// not wait for a client, a quota, the cell or user code, because all other large work would wait too.
//
// The zero value belongs to no Turns, and allows any work at once.
type Turn struct {
	turns *Turns
	held  bool
}

// Held reports whether the caller has the turn.
func (t *Turn) Held() bool { return t.held }

// Allows reports whether the caller may handle this many keys or events without calling Take.
func (t *Turn) Allows(keys int) bool {
	return keys <= SmallWork || t.held || t.turns == nil
}

// Take waits for the turn, unless the caller has it. It fails if ctx ends or the node stops first.
func (t *Turn) Take(ctx context.Context) error {
	if t.held || t.turns == nil {
		return nil
	}
	select {
	case t.turns.taken <- struct{}{}:
		t.held = true
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-t.turns.node.Halted():
		return t.turns.node.StopCause()
	}
}

// TakeFor is like Take, but returns at once if this many keys or events are small work.
func (t *Turn) TakeFor(ctx context.Context, keys int) error {
	if t.Allows(keys) {
		return nil
	}
	return t.Take(ctx)
}

// Release passes the turn on, if the caller has it.
func (t *Turn) Release() {
	if !t.held {
		return
	}
	t.held = false
	<-t.turns.taken
}
