package session

import (
	"cmp"
	"context"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/cell"
)

// This file keeps a write that has returned ErrUncertain from taking effect after a later command of
// its session. Package member has the argument.

// ownAnnulmentDelay is how long a call waits for the annulment in the background, before it sends its
// own copy. If every call sent one at once, the copies would halve the throughput under overload.
const ownAnnulmentDelay = time.Second

// abandon ends the ticket of a write whose error err matches ErrUncertain, and has the write settled.
func (s *Session) abandon(t pace.Ticket, err error) {
	late := t.Abandon()
	t.End(err) // This settles the write, unless an older command is open.
	if late.Settled.Err() == nil {
		s.set.cfg.Cell.TryGo(func() { _ = s.annul(s.life, late, true) }) // After an error, the next call tries.
	}
}

// annul uses up the sequence number of an abandoned write. It returns nil as soon as the write is
// settled. Its error lacks ErrUncertain, because the caller's own command has not been sent.
func (s *Session) annul(ctx context.Context, late *pace.Late, urgent bool) error {
	attempt, cancel := context.WithCancel(late.Settled)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	_, err := s.propose(attempt, late.Ticket, cell.NewAnnulment(), urgent)
	if err != nil && late.Settled.Err() == nil {
		return cmp.Or(ctx.Err(), fault.Hide(err, fault.ErrUncertain))
	}
	late.Settle()
	return nil
}

// beginInOrder opens the next sequence number, once the writes that were abandoned so far are settled.
func (s *Session) beginInOrder(ctx context.Context, urgent bool) (pace.Ticket, error) {
	for _, late := range s.window.Abandoned() {
		if late.Settled.Err() != nil {
			continue
		}
		select {
		case <-late.Settled.Done():
		case <-s.done:
			return pace.Ticket{}, fault.ErrSessionExpired
		case <-ctx.Done():
			return pace.Ticket{}, ctx.Err()
		case <-time.After(ownAnnulmentDelay):
			// The annulment in the background ignores MaxRetries, and its error reaches nobody. This
			// copy fails where the caller's own command would, such as on a full disk.
			if err := s.annul(ctx, late, urgent); err != nil {
				return pace.Ticket{}, err
			}
		}
	}
	return s.window.Begin(ctx, urgent, s.done)
}
