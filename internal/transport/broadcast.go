package transport

import (
	"sync"
	"sync/atomic"
	"time"
)

// broadcast wakes all goroutines that wait for an event, each time the event happens. The zero
// value is ready to use.
type broadcast struct {
	firedAt atomic.Int64 // when the event last happened, in Unix nanoseconds
	mu      sync.Mutex
	c       chan struct{} // closed at the next event; nil while no goroutine waits
}

// next returns a channel that is closed when the event happens the next time.
func (b *broadcast) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.c == nil {
		b.c = make(chan struct{})
	}
	return b.c
}

func (b *broadcast) fire() {
	b.firedAt.Store(time.Now().UnixNano())
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.c != nil {
		close(b.c)
		b.c = nil
	}
}
