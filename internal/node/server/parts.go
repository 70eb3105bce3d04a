package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// Watches, long directories, trees and backups reach a client in parts. The client chooses a number for
// each of them, and asks for the next part when it has received the last one. So nothing is queued
// for a client that does not ask, and other responses wait behind one part at most. Between two
// calls the member keeps a cursor under that number.

// partSource produces the parts of one long response. Only one goroutine at a time calls it.
type partSource interface {
	// firstPart opens the source and encodes the first part. more reports whether another part
	// follows.
	firstPart(ctx context.Context) (part []byte, more bool, err error)
	// nextPart encodes the next part.
	nextPart(ctx context.Context, call partCall) (part []byte, more bool, err error)
	// close frees the resources that firstPart took, even if firstPart failed.
	close()
}

// partCall is a client's call for the next part.
type partCall struct {
	cursorNumber uint64
	maxSize      uint32 // except for a watch: the largest part that the client wants
	offset       uint64 // for a backup: how many bytes the client has received
}

// partTurnTimeout is how long a large part waits for the member's turn.
const partTurnTimeout = 500 * time.Millisecond

// takeTurnForPart returns how many of the wanted entries a part may have. If the turn does not come
// soon, the part is small enough to need none. An error would waste the parts that were sent, and a
// long wait would make the client give up on this member.
func takeTurnForPart(ctx context.Context, turn *pace.Turn, wanted int) int {
	if turn.Allows(wanted) {
		return wanted
	}
	ctx, cancel := context.WithTimeout(ctx, partTurnTimeout)
	defer cancel()
	if turn.Take(ctx) != nil {
		return pace.SmallWork
	}
	return wanted
}

// cursorKind has the limits of one kind of long response: watch, list, tree or backup.
type cursorKind struct {
	name         string
	maxPerStream int           // how many cursors of this kind one stream may keep
	idleTimeout  time.Duration // a cursor that is unused for this long is closed; 0 = never
}

var (
	watchCursors  = &cursorKind{"watch", transport.MaxClientWatches, 0}
	listCursors   = &cursorKind{"list", wire.MaxListCursors, 30 * time.Second}
	treeCursors   = &cursorKind{"tree", 16, 30 * time.Second}
	backupCursors = &cursorKind{"backup", 2, 2 * time.Minute}
)

// cursor is a long response that is under way. While a call produces a part, the cursor is busy,
// and only that call may close its source.
type cursor struct {
	kind      *cursorKind
	source    partSource
	busy      bool
	counted   bool // the cursor has outlasted its first call, and counts against maxPerStream
	idleTimer *time.Timer
}

// cursorTable holds the open cursors of one stream. The zero value is an empty table.
type cursorTable struct {
	mu          sync.Mutex
	open        map[uint64]*cursor // the key is the number that the client chose
	countByKind map[*cursorKind]int
}

// openCursor returns the first part of s, and keeps a cursor under number if more parts follow. The
// number is in use from the start, so that the client can end a source that is still being opened.
//
// Calls run concurrently, so the client's end call can also overtake this one and find nothing to
// close. The client cancels this call before it sends that one, so a cancelled call keeps no cursor.
func (r *cursorTable) openCursor(ctx context.Context, kind *cursorKind, number uint64, s partSource) ([]byte, error) {
	c := &cursor{kind: kind, source: s, busy: true}
	r.mu.Lock()
	if r.open == nil {
		r.open, r.countByKind = make(map[uint64]*cursor), make(map[*cursorKind]int)
	}
	if r.open[number] != nil {
		r.mu.Unlock()
		return nil, fmt.Errorf("%w: number %d is in use", fault.ErrBadOptions, number)
	}
	r.open[number] = c
	r.mu.Unlock()
	part, more, err := s.firstPart(ctx)
	if err == nil && more && errors.Is(ctx.Err(), context.Canceled) {
		err = ctx.Err()
	}
	more = more && err == nil
	if more && !r.reserveSlot(number, c) {
		more = false
		err = fmt.Errorf("%w: this client has %d calls of kind %s under way",
			fault.ErrOverloaded, kind.maxPerStream, kind.name)
	}
	r.releaseCursor(number, c, more)
	return part, err
}

// reserveSlot counts c against the limit of its kind. It returns false if the limit is reached, or
// if c was closed meanwhile.
func (r *cursorTable) reserveSlot(number uint64, c *cursor) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	c.counted = r.open[number] == c && r.countByKind[c.kind] < c.kind.maxPerStream
	if c.counted {
		r.countByKind[c.kind]++
	}
	return c.counted
}

// nextPart returns the next part of the cursor that the call names.
func (r *cursorTable) nextPart(ctx context.Context, kind *cursorKind, call partCall) ([]byte, error) {
	r.mu.Lock()
	c := r.open[call.cursorNumber]
	if c == nil || c.kind != kind || c.busy {
		r.mu.Unlock()
		return nil, fmt.Errorf("%w: %s %d is busy, has ended, or was given up because no part was asked for",
			fault.ErrNotFound, kind.name, call.cursorNumber)
	}
	c.busy = true
	c.stopIdleTimer()
	r.mu.Unlock()
	part, more, err := c.source.nextPart(ctx, call)
	r.releaseCursor(call.cursorNumber, c, more && err == nil)
	return part, err
}

// releaseCursor ends a call's use of c. It closes c unless more parts follow and c is still in the
// table.
func (r *cursorTable) releaseCursor(number uint64, c *cursor, more bool) {
	r.mu.Lock()
	c.busy = false
	open := r.open[number] == c
	if open && !more {
		r.removeCursor(number, c)
	}
	if open && more && c.kind.idleTimeout > 0 {
		c.idleTimer = time.AfterFunc(c.kind.idleTimeout, func() { r.closeCursor(number) })
	}
	r.mu.Unlock()
	if !open || !more {
		c.source.close()
	}
}

// closeCursor closes the cursor with this number, if there is one.
func (r *cursorTable) closeCursor(number uint64) {
	r.mu.Lock()
	c := r.open[number]
	idle := c != nil && !c.busy
	if c != nil {
		r.removeCursor(number, c)
	}
	r.mu.Unlock()
	if idle {
		c.source.close()
	}
}

// listBusySources returns the sources of one kind from which a call is getting a part.
func (r *cursorTable) listBusySources(kind *cursorKind) (sources []partSource) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.open {
		if c.kind == kind && c.busy {
			sources = append(sources, c.source)
		}
	}
	return sources
}

func (r *cursorTable) closeAll() {
	r.mu.Lock()
	numbers := slices.Collect(maps.Keys(r.open))
	r.mu.Unlock()
	for _, number := range numbers {
		r.closeCursor(number)
	}
}

// removeCursor takes c out of the table, but does not close its source. The caller holds r.mu.
func (r *cursorTable) removeCursor(number uint64, c *cursor) {
	delete(r.open, number)
	c.stopIdleTimer()
	if c.counted {
		r.countByKind[c.kind]--
	}
}

func (c *cursor) stopIdleTimer() {
	if c.idleTimer != nil {
		c.idleTimer.Stop()
	}
}
