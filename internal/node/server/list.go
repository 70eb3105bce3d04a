package server

import (
	"context"
	"fmt"
	"path"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

const (
	maxPart  = 8192    // entries of one part
	maxBytes = 1 << 20 // contents and paths of one part, and of a whole directory with contents
)

// list answers with the first part of a directory.
func (c *conn) list(ctx context.Context, call wire.ListCall) ([]byte, error) {
	q := call.Query
	if err := c.screen.query(&q); err != nil {
		return nil, err
	}
	if q.After != "" && path.Dir(q.After) != q.Path {
		return nil, fmt.Errorf("%w: %q is not in %s", fault.ErrBadOptions, q.After, q.Path)
	}
	q.Most, q.Bytes = min(q.Most, maxPart), min(q.Bytes, maxBytes)
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	dir, _ := c.node.Root().Get(q.Path)
	if call.Number == 0 || q.Bytes == 0 && dir.Stat.Children <= int(q.Most) {
		a, err := c.node.Query(ctx, q)
		if err != nil {
			return nil, err
		}
		if call.Number == 0 || !a.More { // else the directory has grown since
			return c.appendListed(&a), nil
		}
	}
	return c.cursors.begin(ctx, listCursors, call.Number, &listSource{conn: c, query: q, room: dir.Stat.Children})
}

// more answers with the next part of a directory.
func (c *conn) more(ctx context.Context, call wire.MoreCall) ([]byte, error) {
	return c.cursors.next(ctx, listCursors, partCall{number: call.Number, most: call.Most})
}

// listSource reads a whole directory at once and keeps the rest, so that all parts are of one moment.
type listSource struct {
	conn    *conn
	query   wire.Query  // for the first part. With Bytes, entries have contents and parts are measured in bytes
	room    int         // entries that it needs in longLists
	hasRoom bool        // it has got them
	rest    wire.Answer // with the Entries that the client does not have yet
}

func (s *listSource) first(ctx context.Context) (part []byte, more bool, err error) {
	all, most := s.query, s.query.Most
	if all.Bytes > 0 {
		most, all.Bytes, all.Whole, s.room = all.Bytes, maxBytes, true, maxBytes/entryBytes
	} else {
		all.Most = 0
	}
	if err := s.conn.makeRoom(ctx, all.Path, s.room); err != nil {
		return nil, false, err
	}
	s.hasRoom = true
	if s.rest, err = s.conn.node.Query(ctx, all); err != nil {
		return nil, false, err
	}
	if s.rest.More { // the contents are too large, and the answer says so
		return s.conn.appendListed(&s.rest), false, nil
	}
	return s.next(ctx, partCall{most: most})
}

func (s *listSource) next(_ context.Context, call partCall) (part []byte, more bool, err error) {
	a, n := s.rest, int(min(call.most, maxPart))
	if s.query.Bytes > 0 {
		n = min(fitting(a.Entries, int(min(call.most, maxBytes))), maxPart)
	}
	if a.More = len(a.Entries) > n; a.More {
		a.Entries, s.rest.Entries = a.Entries[:n], a.Entries[n:]
	}
	return s.conn.appendListed(&a), a.More, nil
}

func (s *listSource) close() {
	if s.hasRoom {
		s.conn.clients.lists.leave(s.conn.who, s.room)
	}
}

// fitting returns how many entries fit into so many bytes with their contents, and at least one.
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
