package client

import (
	"context"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// A session whose opening was prolonged is renewed before its first use, because its lease may have run
// out in the queue. Hundreds of such openings can end together, while a member takes only a few
// KeepAlives of one client at a time. So a stream has one such renewal in flight, and the sessions that
// arrive meanwhile share the next one.

// maxOpenedPerRenewal keeps a renewal well below wire.MaxControlPayload.
const maxOpenedPerRenewal = 1024

// openedRenewals are the renewals of the prolonged openings of one stream.
type openedRenewals struct {
	slot chan struct{} // cap 1: full while a renewal is in flight

	mu struct {
		sync.Mutex
		next *openedRenewal // the renewal that still takes sessions, or nil
	}
}

// openedRenewal is one KeepAlive. The fields after done are set before it is closed.
type openedRenewal struct {
	sessions []uint64 // guarded by openedRenewals.mu until the renewal is sent
	done     chan struct{}
	sent     time.Duration
	answer   []byte
	err      error
}

// join adds a session to the next renewal, and returns its position there. The caller that gets
// position 0 must have the renewal sent.
func (o *openedRenewals) join(session uint64) (k *openedRenewal, position int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.next == nil || len(o.mu.next.sessions) == maxOpenedPerRenewal {
		o.mu.next = &openedRenewal{done: make(chan struct{})}
	}
	k = o.mu.next
	k.sessions = append(k.sessions, session)
	return k, len(k.sessions) - 1
}

// seal keeps further sessions out of k.
func (o *openedRenewals) seal(k *openedRenewal) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.next == k {
		o.mu.next = nil
	}
}

// renewOpened renews a session whose opening was prolonged. It returns the time from which the new
// lease counts.
func (r *Backend) renewOpened(ctx context.Context, c *memberConn, session uint64) (time.Duration, error) {
	k, position := c.opened.join(session)
	// The renewal has its own goroutine, because the end of one caller's context must not fail the others.
	if position == 0 && !r.TryGo(func() { r.sendOpened(c, k) }) {
		k.err = fault.ErrClosed
		close(k.done)
	}
	select {
	case <-k.done:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	if k.err == nil && (len(k.answer) != len(k.sessions) || k.answer[position] != wire.RenewAlive) {
		return 0, errNoAnswerYet
	}
	return k.sent, k.err
}

// sendOpened sends k after the renewal in flight. Both end with the stream or the Client at the latest.
func (r *Backend) sendOpened(c *memberConn, k *openedRenewal) {
	defer close(k.done)
	c.opened.slot <- struct{}{}
	defer func() { <-c.opened.slot }()
	c.opened.seal(k)
	k.sent = r.clock.Boot()
	keepAlive := &wire.KeepAlive{Sessions: k.sessions}
	if c.stream.IsBusy() && r.isInOwnCell(c) {
		// The sessions could expire while the renewal waits behind large frames, so let Renew find another
		// stream first. It needs a limit, because it repeats attempts that time out.
		ctx, cancel := context.WithTimeout(c.stream.Life(), wire.CallTime)
		defer cancel()
		if k.answer, k.err = r.Renew(ctx, keepAlive); k.err == nil {
			return
		}
	}
	k.answer, k.err = c.call(r.ctx, wire.KindRenew, wire.Encode(nil, keepAlive), wire.CallTime)
}
