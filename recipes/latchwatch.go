package recipes

import (
	"context"
	"fmt"
	"sync"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/session"
)

// latchWatch follows one latch for all calls of Wait on one Client. If each call listed and watched the
// names itself, n calls that wait for n names would cost n².
//
// The watch may lag, so it can still report an opening that a Reset had ended before a call began. A call
// that joins a running watch therefore first reads at which revision the latch is closed, and accepts only
// a later opening.
type latchWatch struct {
	latch   *CountDownLatch
	client  session.ClientParts
	stop    context.CancelFunc
	stopped chan struct{} // closed when run has returned

	// Only run uses these. It decides by the events, because a read after the opening may come after a Reset too.
	counted map[string]bool
	newest  uint64 // revision of the newest name that was read
	deleted int    // entries that the present revision has deleted so far

	mu struct {
		sync.Mutex
		calls   int
		retired bool   // no call may join, and client.Latches has lost the watch; see retireLocked
		opened  uint64 // the largest revision that has shown an opening, or 0
		trouble error  // of the last read
		err     error  // why run has returned
		changed life.Signal
	}
}

// latchKey is the key of a latchWatch in ClientParts.Latches.
type latchKey struct {
	path string
	n    int
}

// joinLatchWatch returns the watch of l, and whether it has started that watch. The caller must call leave.
func joinLatchWatch(l *CountDownLatch) (_ *latchWatch, isNew bool) {
	client := session.Unwrap.Client(l.c)
	for {
		found, _ := client.Latches.LoadOrStore(latchKey{l.path, l.n}, &latchWatch{latch: l, client: client})
		w := found.(*latchWatch)
		w.mu.Lock()
		if w.mu.retired {
			w.mu.Unlock()
			continue
		}
		w.mu.calls++
		if isNew = w.mu.calls == 1; isNew {
			ctx, stop := context.WithCancel(cell.WithRetryLimit(context.Background()))
			w.stop, w.stopped = stop, make(chan struct{})
			go w.run(ctx)
		}
		w.mu.Unlock()
		return w, isNew
	}
}

// leave ends a call's use of the watch. The last call stops the watch, and waits for its goroutine.
func (w *latchWatch) leave() {
	w.mu.Lock()
	w.mu.calls--
	isLast := w.mu.calls == 0
	if isLast {
		w.retireLocked()
	}
	w.mu.Unlock()
	if isLast {
		w.stop()
		<-w.stopped
	}
}

// retireLocked lets later calls start a new watch, and wakes the present calls. It is called when the watch
// has seen an opening, has failed, or has lost its last call.
func (w *latchWatch) retireLocked() {
	w.mu.retired = true
	w.client.Latches.CompareAndDelete(latchKey{w.latch.path, w.latch.n}, w)
	w.mu.changed.Fire()
}

// await returns nil when the latch has been open during the call. isNew says that the call has started the
// watch, which then sees nothing from before the call. Such a call reads too, because only an error under
// its own context can tell why the cell did not respond in time.
func (w *latchWatch) await(ctx context.Context, isNew bool) error {
	closedAt, err := w.readClosed(ctx)
	if isNew {
		closedAt = 0
	}
	for err == nil {
		w.mu.Lock()
		opened, failure, changed := w.mu.opened, w.mu.err, w.mu.changed.Next()
		w.mu.Unlock()
		switch {
		case opened > closedAt:
			return nil
		case failure != nil:
			return failure
		case opened > 0: // The opening looks old, but a new cell counts its revisions from the start.
			if at, err := w.readClosed(ctx); at == 0 {
				return err
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			err = w.addTrouble(endOf(ctx))
		}
	}
	return err
}

// readClosed returns a revision during the call at which the latch lacks names, or 0 if it has enough.
func (w *latchWatch) readClosed(ctx context.Context) (revision uint64, err error) {
	c := w.client
	path, err := rule.CleanPath(w.latch.path, c.CellName, c.Limits)
	if err != nil {
		return 0, err
	}
	a, err := c.Cell.Query(ctx, wire.Query{Kind: wire.QueryEntry, Path: path, Principal: c.Principal})
	if err == nil {
		err = rule.AnswerError(c.Principal, &a)
	}
	if err != nil {
		return 0, fault.AddCause(ctx, err)
	}
	if a.Entry.Stat.Children >= w.latch.n {
		return 0, nil
	}
	return max(a.Revision, 1), nil
}

// addTrouble adds to err what keeps the watch from reading the latch, such as a missing right.
func (w *latchWatch) addTrouble(err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.trouble != nil {
		return fmt.Errorf("%w: %w", err, w.mu.trouble)
	}
	return err
}

// run follows the latch until ctx ends or the watch fails. It continues after an opening, because some calls
// may wait for the next one.
func (w *latchWatch) run(ctx context.Context) {
	defer close(w.stopped)
	read := func() (bool, error) { return false, w.read(ctx) }
	apply := func(e chubby.Event) (bool, error) { return false, w.apply(e) }
	err := follow(ctx, w.latch.c, w.latch.path, chubby.WatchOptions{}, read, apply)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.err = err
	w.retireLocked()
}

// read lists the names.
func (w *latchWatch) read(ctx context.Context) error {
	list, err := w.latch.list(ctx)
	w.mu.Lock()
	w.mu.trouble = err
	w.mu.Unlock()
	if err != nil {
		return err
	}
	w.counted, w.newest, w.deleted = make(map[string]bool, len(list)), 0, 0
	for _, e := range list {
		w.counted[e.Path] = true
		w.newest = max(w.newest, e.Stat.Instance)
	}
	if len(w.counted) >= w.latch.n {
		w.reportOpening(max(w.newest, 1)) // A name that the Client may not read has no revision.
	}
	return nil
}

// apply records an event.
func (w *latchWatch) apply(e chubby.Event) error {
	switch {
	case e.Kind == chubby.EventCreated && e.Entry.Stat.Size > 0:
		return errForeign(e.Path)
	case e.Kind == chubby.EventCreated && !e.Entry.Stat.Dir: // the directory is the latch itself
		w.counted[e.Path] = true
		// An event from before the list must not add a name of an earlier round to the names in the list.
		if e.Revision > w.newest && len(w.counted) >= w.latch.n {
			w.reportOpening(e.Revision)
		}
	case e.Kind == chubby.EventDeleted:
		delete(w.counted, e.Path)
		// Reset deletes the names and the directory in one revision. This shows an opening that the list came too late for.
		if w.deleted++; w.deleted == w.latch.n+1 {
			w.reportOpening(e.Revision)
		}
	}
	if !e.More {
		w.deleted = 0
	}
	return nil
}

// reportOpening tells the calls that the latch was open at this revision, or until it.
func (w *latchWatch) reportOpening(revision uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.opened = max(w.mu.opened, revision)
	w.retireLocked()
}
