package server

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/transport"
)

// Watches, long directories and backups reach a client in parts. The client chooses a number for each of them, and asks for the next
// part when it has the last. So nothing is queued for a client that does not ask, and other answers wait behind one part at most.
// Between two calls the member keeps a cursor under that number.

// source makes the parts of one long answer. Only one goroutine at a time calls it.
type source interface {
	// first opens the source and encodes the first part. more reports whether another part follows.
	first(ctx context.Context) (part []byte, more bool, err error)
	// next encodes the next part.
	next(ctx context.Context, call partCall) (part []byte, more bool, err error)
	// close frees what first has taken, also if first has failed.
	close()
}

// partCall is a client's call for the next part.
type partCall struct {
	number uint64
	most   uint32 // of a list or a backup: the size of the part
	at     uint64 // of a backup: how many bytes the client has
}

// cursorKind has the bounds of one kind of long answer.
type cursorKind struct {
	name string
	most int           // cursors that one stream may keep
	idle time.Duration // a cursor is closed if the client asks for no part for so long; 0 = never
}

var (
	watchCursors  = &cursorKind{"watch", transport.MaxClientWatches, 0}
	listCursors   = &cursorKind{"list", 16, 30 * time.Second}
	backupCursors = &cursorKind{"backup", 2, 2 * time.Minute}
)

// cursor is a long answer that is under way. A busy cursor belongs to the call that makes a part, and this call closes it if necessary.
type cursor struct {
	kind   *cursorKind
	source source
	busy   bool
	kept   bool // it has outlasted its first call, and counts against kind.most
	expiry *time.Timer
}

// cursors are the long answers of one stream. The zero value has none.
type cursors struct {
	mu   sync.Mutex
	open map[uint64]*cursor // by the client's numbers
	kept map[*cursorKind]int
}

// begin answers with the first part of s, and keeps s under number if more follows. The number is in use from the start, so that
// the client can end a source that is still being opened.
func (r *cursors) begin(ctx context.Context, kind *cursorKind, number uint64, s source) ([]byte, error) {
	c := &cursor{kind: kind, source: s, busy: true}
	r.mu.Lock()
	if r.open == nil {
		r.open, r.kept = make(map[uint64]*cursor), make(map[*cursorKind]int)
	}
	if r.open[number] != nil {
		r.mu.Unlock()
		return nil, fmt.Errorf("%w: number %d is in use", fault.ErrBadOptions, number)
	}
	r.open[number] = c
	r.mu.Unlock()
	part, more, err := s.first(ctx)
	if more = more && err == nil; more && !r.admit(number, c) {
		more, err = false, fmt.Errorf("%w: this client has %d calls of kind %s under way", fault.ErrOverloaded, kind.most, kind.name)
	}
	r.release(number, c, more)
	return part, err
}

// admit reports whether the stream may keep another cursor of the kind of c.
func (r *cursors) admit(number uint64, c *cursor) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.kept = r.open[number] == c && r.kept[c.kind] < c.kind.most; c.kept {
		r.kept[c.kind]++
	}
	return c.kept
}

// next answers with the next part.
func (r *cursors) next(ctx context.Context, kind *cursorKind, call partCall) ([]byte, error) {
	r.mu.Lock()
	c := r.open[call.number]
	if c == nil || c.kind != kind || c.busy {
		r.mu.Unlock()
		return nil, fmt.Errorf("%w: %s %d is busy, has ended, or was given up because no part was asked for", fault.ErrNotFound, kind.name, call.number)
	}
	c.busy = true
	c.stopExpiry()
	r.mu.Unlock()
	part, more, err := c.source.next(ctx, call)
	r.release(call.number, c, more && err == nil)
	return part, err
}

// release ends a call's use of c. It closes c unless more follows and nobody has ended c meanwhile.
func (r *cursors) release(number uint64, c *cursor, more bool) {
	r.mu.Lock()
	c.busy = false
	open := r.open[number] == c
	if open && !more {
		r.remove(number, c)
	}
	if open && more && c.kind.idle > 0 {
		c.expiry = time.AfterFunc(c.kind.idle, func() { r.end(number) })
	}
	r.mu.Unlock()
	if !open || !more {
		c.source.close()
	}
}

// end closes the cursor with this number, if there is one.
func (r *cursors) end(number uint64) {
	r.mu.Lock()
	c := r.open[number]
	idle := c != nil && !c.busy
	if c != nil {
		r.remove(number, c)
	}
	r.mu.Unlock()
	if idle {
		c.source.close()
	}
}

// endAll closes all cursors.
func (r *cursors) endAll() {
	r.mu.Lock()
	numbers := slices.Collect(maps.Keys(r.open))
	r.mu.Unlock()
	for _, number := range numbers {
		r.end(number)
	}
}

// remove is called with mu held.
func (r *cursors) remove(number uint64, c *cursor) {
	delete(r.open, number)
	c.stopExpiry()
	if c.kept {
		r.kept[c.kind]--
	}
}

func (c *cursor) stopExpiry() {
	if c.expiry != nil {
		c.expiry.Stop()
	}
}
