package session

import (
	"context"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/state/command"
)

// Work that has failed may have to take back what it wrote to the cell. But the usual causes of the
// failure, a shutdown and an outage, also make an ordinary write fail.

// SendWhileClosing sends a command in the lock's session, which a close has ended in this process.
// The caller must be between BeginWork and EndWork, because until then the cell keeps the session.
func (l *Lock) SendWhileClosing(ctx context.Context, c *command.Command) error {
	s, cfg := l.session, &l.session.set.cfg
	t, err := s.window.Begin(ctx, true, cfg.Cell.Halted())
	if err != nil {
		return err
	}
	c.Session, c.Seq, c.AckedBelow, c.Principal = s.id, t.Seq, s.window.Acked(), cfg.Principal
	_, err = cfg.Cell.Propose(ctx, command.Append(nil, c), true, cfg.Cell.Halted())
	t.End(err)
	return err
}

// CleanUpInBackground calls undo with a context that ends with the Client. The caller has called
// Unlock. Until undo has returned and the cell has freed the lock, AwaitCleanup of key waits.
func (l *Lock) CleanUpInBackground(key string, undo func(context.Context)) {
	set, done := l.session.set, make(chan struct{})
	finish := func() {
		set.cleanups.CompareAndDelete(key, done)
		close(done)
	}
	set.cleanups.Store(key, done)
	if !set.cfg.Cell.TryGo(func() {
		defer finish()
		ctx := set.cfg.Cell.Life()
		undo(ctx)
		// The release that Unlock has left to the background reports to nobody, so it is sent again.
		// An error means that the session has ended, which frees the lock too.
		_, _ = l.session.send(ctx, l.unlockCommand(), true)
	}) {
		finish()
	}
}

// AwaitCleanup waits for the CleanUpInBackground of key, if one runs. Without that wait, a retry
// could overtake the cleanup, and take its own earlier attempt for the work of another process.
func (set *Set) AwaitCleanup(ctx context.Context, key string) error {
	done, runs := set.cleanups.Load(key)
	if !runs {
		return nil
	}
	began := time.Now()
	select {
	case <-done.(chan struct{}):
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the failed attempt before this one is not cleaned up yet: %w",
			set.cfg.Cell.ExplainSince(began, ctx.Err()))
	}
}
