// Package life starts the goroutines of a node and waits for their end.
//
// A [Group] has two channels. Halted is closed when calls must return, and Done is closed when nothing of the node runs any more. The node
// starts its goroutines through the Group, so that shutdown waits for them. The function that the node gives to [New] knows what to shut
// down, and in which order.
package life

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

const (
	// faultStopTimeout is how long a node that had a fault may take to end: more than its store waits for a disk when it is closed.
	faultStopTimeout = 15 * time.Second
	// stopTimeout is that of a node without one, whose end may only be slow. But a disk that nobody writes to can hang as well, in
	// a read or when it is asked for its free space, and no fault tells of that.
	stopTimeout = 30 * time.Second
)

// Group is the goroutines of one node. It ends in two steps: first calls return, then the goroutines do. All methods are
// safe for concurrent use.
type Group struct {
	log *slog.Logger
	end func() // ends everything else

	ctx         context.Context
	cancel      context.CancelFunc
	stopping    chan struct{}
	failed      chan struct{} // closed by the first Fail
	done        chan struct{}
	wg          sync.WaitGroup // all but those that wait for raft
	raftWaiters sync.WaitGroup // those

	mu struct {
		sync.Mutex
		noSpawn bool // wg is being waited for
		started bool // Stop has begun
		closing bool // because of Close
		failed  bool
		fault   error
		doom    error // the fault that is about to come
	}
}

// New begins a life. end is called once, by a goroutine of its own, when the node stops. Done is closed when it returns, or 15 s
// after a fault, and 30 s after its call in any case: what hangs may never answer.
func New(log *slog.Logger, end func()) *Group {
	g := &Group{log: log, end: end, stopping: make(chan struct{}), failed: make(chan struct{}), done: make(chan struct{})}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g
}

// Life ends when the node's own goroutines must, after Halted.
func (g *Group) Life() context.Context { return g.ctx }

// Halted is closed when calls must return.
func (g *Group) Halted() <-chan struct{} { return g.stopping }

// Done is closed when everything has ended, but for what hangs.
func (g *Group) Done() <-chan struct{} { return g.done }

// Err tells why the node stopped by itself. It is nil before that, and for one that was closed.
func (g *Group) Err() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.fault
}

// Closing begins a Close. It reports whether that is the first one, of a node that has not stopped by itself.
func (g *Group) Closing() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	first := !g.mu.closing && !g.mu.started
	g.mu.closing = true
	return first
}

// Doom tells calls that end before Fail why they do.
func (g *Group) Doom(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.doom = err
}

// Fail stops the node because of err. It may be called from any goroutine, raft's too, and does not block.
func (g *Group) Fail(err error) {
	g.mu.Lock()
	first := g.mu.fault == nil && !g.mu.closing
	if first {
		g.mu.fault = err
	}
	if !g.mu.failed {
		g.mu.failed = true
		close(g.failed)
	}
	g.mu.Unlock()
	if first { // without mu: the logger is the user's, and may ask the node
		g.log.Error("node stops", "err", err)
	}
	g.Stop()
}

// Stop begins the node's end, once, in a goroutine that Done waits for.
func (g *Group) Stop() {
	g.mu.Lock()
	begun := g.mu.started
	g.mu.started = true
	g.mu.Unlock()
	if begun {
		return
	}
	close(g.stopping)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		g.end()
	}()
	go g.finish(ended)
}

// finish closes done. A write to a disk that does not answer cannot be given up, nor can raft, which waits for it; whoever watches
// the node must learn of its end all the same, and be able to end the process.
func (g *Group) finish(ended <-chan struct{}) {
	defer close(g.done)
	start := time.Now()
	t := time.NewTimer(stopTimeout)
	defer t.Stop()
	select {
	case <-ended:
		return
	case <-t.C:
	case <-g.failed: // also while the node is being closed
		t.Reset(min(faultStopTimeout, stopTimeout-time.Since(start)))
		select {
		case <-ended:
			return
		case <-t.C:
		}
	}
	g.log.Error("something of the node hangs and is left behind; its data stays in use until the process ends", "waited", time.Since(start).Round(time.Second))
}

// Cancel ends Life.
func (g *Group) Cancel() { g.cancel() }

// Wait waits until all goroutines have ended. None begins from then on.
func (g *Group) Wait() {
	g.mu.Lock()
	g.mu.noSpawn = true
	g.mu.Unlock()
	g.wg.Wait()
	g.raftWaiters.Wait()
}

// AwaitRaft waits until raft has answered all offers, but not longer than d. It reports whether it has.
func (g *Group) AwaitRaft(d time.Duration) bool {
	done := make(chan struct{})
	go func() {
		g.raftWaiters.Wait()
		close(done)
	}()
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-done:
		return true
	case <-t.C:
		return false
	}
}

// Go runs f in a goroutine that the node's end waits for. It is for who knows that the end has not come so far.
func (g *Group) Go(f func()) { g.wg.Go(f) }

// GoRaft is Go for what waits for raft.
func (g *Group) GoRaft(f func()) { g.raftWaiters.Go(f) }

// TryGoRaft runs f, which waits for what raft makes of an offer, among those that bring it commands: they are given the time to
// learn that. It reports false, and does not run f, when the end has begun.
func (g *Group) TryGoRaft(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.started || g.mu.closing {
		return false
	}
	g.raftWaiters.Go(f)
	return true
}

// TryGo is Go that reports false, and does not run f, when the node has stopped.
func (g *Group) TryGo(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.noSpawn || g.ctx.Err() != nil {
		return false
	}
	g.wg.Go(f)
	return true
}

// Stopped reports whether calls must return.
func (g *Group) Stopped() bool {
	select {
	case <-g.stopping:
		return true
	default:
		return false
	}
}

// StopCause is what calls on a node that stops return: ErrClosed, with the fault if there was one.
func (g *Group) StopCause() error {
	g.mu.Lock()
	err := cmp.Or(g.mu.fault, g.mu.doom)
	g.mu.Unlock()
	if err != nil {
		return fmt.Errorf("%w: %w", fault.ErrClosed, err)
	}
	return fault.ErrClosed
}

// LostCause is what a call returns when its session ended under it: ErrClosed if that is because the node is closed.
func (g *Group) LostCause() error {
	g.mu.Lock()
	closing := g.mu.closing || g.mu.started
	g.mu.Unlock()
	if closing {
		return g.StopCause()
	}
	return fault.ErrSessionExpired
}

// Pause waits for d, or for the end of ctx or of the node.
func (g *Group) Pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(max(d, 1)) // in a synctest bubble, the race detector crashes on a timer that is due at once
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-g.stopping:
		return g.StopCause()
	}
}

// Wake makes a channel of capacity one readable.
func Wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
