package session

import (
	"context"
	"sync"

	"github.com/chubbygo/chubby/internal/base/life"
)

// Place identifies one Lock call in its lock's queue. A Client otherwise knows only the position of
// its first call, and a semaphore needs the position of each.
//
// The Place travels in the context of the Lock call, and of the questions about that call's position.
type Place struct {
	once   sync.Once
	call   owner  // set before queued is closed
	ticket uint64 // set before queued is closed
	queued chan struct{}
}

type placeKey struct{}

// WithPlace returns a new Place and a context that carries it. Use the context for one Lock call.
func WithPlace(ctx context.Context) (context.Context, *Place) {
	p := &Place{queued: make(chan struct{})}
	return context.WithValue(ctx, placeKey{}, p), p
}

// Queued returns a channel that is closed when the call has joined the queue. It stays open if the
// call gets the lock without waiting.
func (p *Place) Queued() <-chan struct{} { return p.queued }

// Ticket returns the revision at which the call joined the queue, which is sorted by these revisions.
// Call it only after Queued is closed.
func (p *Place) Ticket() uint64 { return p.ticket }

// noteQueued records that call has joined its queue, if ctx carries a Place.
func noteQueued(ctx context.Context, call owner, ticket uint64) {
	if p, ok := ctx.Value(placeKey{}).(*Place); ok {
		p.once.Do(func() {
			p.call, p.ticket = call, ticket
			close(p.queued)
		})
	}
}

// QueuedCall names the Lock command of the Place that ctx carries. It returns zeros if there is no
// Place, or if the call has not joined the queue.
func QueuedCall(ctx context.Context) (session, seq uint64) {
	if ctx == nil { // the call that asks will refuse it
		return 0, 0
	}
	if p, ok := ctx.Value(placeKey{}).(*Place); ok && life.IsClosed(p.queued) {
		return p.call.session, p.call.seq
	}
	return 0, 0
}
