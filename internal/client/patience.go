package client

import (
	"context"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// This file is the client's side of a write that waits in a long queue. The member decides how long
// the write waits (internal/node/server/patience.go).

// patience returns what a member must know to decide that.
func (r *Backend) patience() *wire.Patience {
	r.mu.Lock()
	defer r.mu.Unlock()
	return &wire.Patience{MaxRetries: uint64(r.opts.MaxRetries), OneAddr: len(r.mu.links) == 1}
}

// handlePush runs on the stream's reader.
func (c *memberConn) handlePush(kind byte, payload []byte) {
	if kind != wire.PushWaiting {
		c.link.cell.handlePush(kind, payload)
		return
	}
	now := time.Now()
	c.waitingAt.Store(&now)
	c.onSlowCall() // as after an attempt without a result
}

// lastWaiting returns when the member last said that a write still waits, or the zero time.
func (c *memberConn) lastWaiting() time.Time {
	if at := c.waitingAt.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// isProlonging reports whether the member still prolongs writes, and hears this client.
func (c *memberConn) isProlonging() bool {
	return !c.checkUnanswered.Load() && time.Since(c.lastWaiting()) < wire.CallTime
}

// followWaiting returns the function that tells one write from when its timeout counts. That is the
// member's last push, except in two cases:
//
//   - The member has not responded to a contact check. Its pushes may arrive although it no longer
//     hears the client, and so they say nothing about this write.
//   - The write's session is lost, which a member whose disk hangs does not learn. The write still
//     waits for the member's next response, which can be a certain refusal.
func (c *memberConn) followWaiting(lost <-chan struct{}) func() time.Time {
	var at time.Time
	sessionLost := false
	return func() time.Time {
		if !sessionLost && !c.checkUnanswered.Load() {
			at = c.lastWaiting()
		}
		sessionLost = life.IsClosed(lost)
		return at
	}
}

// retryWrite is retry for a request that the member prolongs after each period. Each prolongation
// replaces an attempt, so it counts against retries.
func (r *Backend) retryWrite(
	ctx context.Context, lost <-chan struct{}, retries int, period time.Duration,
	attempt func(c *memberConn, uncertain bool) attemptResult,
) error {
	return r.retry(ctx, lost, retries, func(c *memberConn, uncertain bool) attemptResult {
		sent := time.Now()
		v := attempt(c, uncertain)
		v.prolonged = int(max(c.lastWaiting().Sub(sent), 0) / period)
		return v
	})
}
