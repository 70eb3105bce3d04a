package server

import (
	"context"
	"fmt"
	"path"
	"time"

	"github.com/chubbygo/chubby/internal/fault"
	"github.com/chubbygo/chubby/internal/wire"
)

// A directory travels to a client in parts. The client asks for the next one when it has the last, and for as much as its
// line carries in a moment. So a large directory gets through a line of any rate, and what else is on its way waits behind
// one part at most. The rest stays here as it was when the client began, so that all of it is of one moment.

const (
	maxPart  = 8192             // entries of one part
	maxBytes = 1 << 20          // contents and paths of one part, and of a whole directory with contents
	maxKept  = 16               // lists of one client of which there is more to come
	keepTime = 30 * time.Second // for a list after which nobody asks
)

// kept is the rest of a directory that a client has not been told yet.
type kept struct {
	answer wire.Answer // its Entries are the rest
	bytes  bool        // they have contents, and its parts are as large as bytes say
	forget *time.Timer
	leave  func() // gives back its room
}

// list answers with the first part of a directory.
func (c *conn) list(ctx context.Context, payload []byte) ([]byte, error) {
	call, err := wire.ParseListCall(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	q := call.Query
	if err := c.screen.query(&q); err != nil {
		return nil, err
	}
	if q.After != "" && path.Dir(q.After) != q.Path {
		return nil, fmt.Errorf("%w: %q is not in %s", fault.ErrBadOptions, q.After, q.Path)
	}
	q.Principal = c.screen.principal
	most := int(min(q.Most, maxPart))
	q.Most, q.Bytes = uint32(most), min(q.Bytes, maxBytes)
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	if q.Bytes > 0 && call.Number != 0 {
		return c.listContents(ctx, call.Number, q)
	}
	dir, _ := c.node.Root().Get(q.Path)
	if call.Number == 0 || dir.Stat.Children <= most {
		a, err := c.node.Query(ctx, q)
		if err != nil {
			return nil, err
		}
		if call.Number == 0 || !a.More { // else it has grown since
			return c.appendListed(&a), nil
		}
	}
	entries := dir.Stat.Children
	if err := c.makeRoom(ctx, q.Path, entries); err != nil {
		return nil, err
	}
	leave := func() { c.clients.lists.leave(c.who, entries) }
	q.Most = 0
	a, err := c.node.Query(ctx, q)
	if err != nil {
		leave()
		return nil, err
	}
	return c.part(call.Number, &kept{answer: a, leave: leave}, most)
}

// listContents answers with the first part of a directory with contents, of which the rest is kept.
func (c *conn) listContents(ctx context.Context, number uint64, q wire.Query) ([]byte, error) {
	const entries = maxBytes / entryBytes
	if err := c.makeRoom(ctx, q.Path, entries); err != nil {
		return nil, err
	}
	leave := func() { c.clients.lists.leave(c.who, entries) }
	first := int(q.Bytes)
	q.Bytes, q.Whole = maxBytes, true
	a, err := c.node.Query(ctx, q)
	switch {
	case err != nil:
		leave()
		return nil, err
	case a.More: // it is too large, and says so
		leave()
		return c.appendListed(&a), nil
	}
	return c.part(number, &kept{answer: a, bytes: true, leave: leave}, first)
}

// more answers with the next part.
func (c *conn) more(payload []byte) ([]byte, error) {
	call, err := wire.ParseMoreCall(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	k := c.take(call.Number)
	if k == nil {
		return nil, fmt.Errorf("%w: there is no more of list %d", fault.ErrNotFound, call.Number)
	}
	return c.part(call.Number, k, int(call.Most))
}

// part encodes so much of a list and keeps the rest.
func (c *conn) part(number uint64, k *kept, most int) ([]byte, error) {
	a := k.answer
	if k.bytes {
		most = fitting(a.Entries, most)
	}
	most = min(most, maxPart)
	if a.More = len(a.Entries) > most; a.More {
		a.Entries, k.answer.Entries = a.Entries[:most], a.Entries[most:]
	}
	b := c.appendListed(&a)
	if !a.More {
		k.leave()
		return b, nil
	}
	if !c.keep(number, k) {
		k.leave()
		return nil, fmt.Errorf("%w: %d lists of one client", fault.ErrOverloaded, maxKept)
	}
	return b, nil
}

// fitting gives how many entries take so many bytes with their contents, and at least one.
func fitting(entries []wire.Stored, bytes int) int {
	for i := range entries {
		if bytes -= len(entries[i].Path) + len(entries[i].Data); bytes < 0 && i > 0 {
			return i
		}
	}
	return len(entries)
}

func (c *conn) appendListed(a *wire.Answer) []byte {
	a.For(c.level)
	size := 256 + 128*len(a.Entries)
	for i := range a.Entries {
		size += len(a.Entries[i].Data)
	}
	return wire.AppendListed(make([]byte, 0, size), a)
}

// keep reports whether there is a place for the rest of a list.
func (c *conn) keep(number uint64, k *kept) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, taken := c.mu.kept[number]; taken || c.mu.left || len(c.mu.kept) >= maxKept {
		return false
	}
	c.mu.kept[number] = k
	k.forget = time.AfterFunc(keepTime, func() { c.forget(number) })
	return true
}

// take gives the rest of a list to the caller, or nil.
func (c *conn) take(number uint64) *kept {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.mu.kept[number]
	if k != nil {
		k.forget.Stop()
		delete(c.mu.kept, number)
	}
	return k
}

// forget drops the rest of a list.
func (c *conn) forget(number uint64) {
	if k := c.take(number); k != nil {
		k.leave()
	}
}
