package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/transport"
)

// Long directories and backups come in parts. The client asks for the next part when it has the last, and for as much as the line
// carries in partTime. So they get through a line of any rate, and a KeepAlive waits behind one part at most. Meanwhile the member
// keeps the rest under a number that the client chose, as it keeps a watch.

const partTime = 250 * time.Millisecond

// partSizes bound the parts of one unit. The first size counts as long as nothing is known of the line.
type partSizes struct{ first, least, most uint32 }

var (
	inChildren = partSizes{512, 32, 8192}              // a directory; most directories fit into the first part
	inBytes    = partSizes{64 << 10, 4 << 10, 1 << 20} // a backup, or a directory with contents
)

// cursor fetches the parts of one long answer from one member.
type cursor struct {
	conn   *memberConn
	number uint64 // 0 = only one part is wanted, and the member keeps nothing
	size   uint32 // of the next part
	sizes  partSizes
	known  *atomic.Uint32 // the size that has suited the line last
}

// newCursor makes a cursor whose parts are measured in bytes or in children.
func (m *memberConn) newCursor(number uint64, bytes bool) *cursor {
	c := &cursor{conn: m, number: number, sizes: inChildren, known: &m.partChildren}
	if bytes {
		c.sizes, c.known = inBytes, &m.partBytes
	}
	c.size = cmp.Or(c.known.Load(), c.sizes.first)
	return c
}

// fetch asks for one part, which parse decodes. If more follows, it sizes the next part by the time that this one took.
func (c *cursor) fetch(ctx context.Context, k wire.Kind, call []byte, parse func([]byte) (more bool, err error)) (more bool, err error) {
	began := time.Now()
	more, err = ask(ctx, c.conn, k, call, wire.CallTime, parse)
	switch {
	case err != nil && c.number != 0:
		c.conn.end(c.number)
	case more:
		last := float64(c.size)
		next := last * float64(partTime) / float64(max(time.Since(began), time.Microsecond))
		c.size = min(max(uint32(min(max(next, last/4), 4*last)), c.sizes.least), c.sizes.most)
		c.known.Store(c.size)
	}
	return more, err
}

// end tells a member that a watch, a list or a backup is over. It waits for nothing: if the stream breaks, they all end anyway.
func (m *memberConn) end(number uint64) {
	m.stream.Notify(wire.KindEnd, func(b []byte) []byte { return wire.AppendNumber(b, number) })
}

// Backup writes a backup to w, as it comes from one member. Nothing is written before this member has read the state, and no other
// member is asked afterwards.
func (r *Cell) Backup(ctx context.Context, w io.Writer) error {
	var c *cursor
	var part wire.BackupPart
	fetch := func(at uint64) error {
		call := wire.AppendBackupCall(nil, &wire.BackupCall{Number: c.number, At: at, Most: c.size})
		_, err := c.fetch(ctx, wire.KindBackup, call, func(b []byte) (more bool, err error) {
			part, err = wire.ParseBackupPart(b)
			return part.More, err
		})
		return err
	}
	err := r.try(ctx, nil, r.opts.MaxRetries, func(home *memberConn, _ bool) verdict {
		c = r.newer(home).newCursor(r.numbers.Add(1), true)
		return c.conn.newerVerdict(fetch(0))
	})
	for at := uint64(0); err == nil; {
		var n int
		if n, err = w.Write(part.Data); err == nil && n < len(part.Data) {
			err = io.ErrShortWrite
		}
		if err == nil && !part.More {
			return nil
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			c.conn.end(c.number)
			return err
		}
		at += uint64(n)
		if err = fetch(at); err != nil {
			return fmt.Errorf("the backup was cut off after %d bytes, and is of no use; take another one: %w", at, err)
		}
	}
	return err
}

// list asks for a directory, or for the part of one that q names.
func (r *Cell) list(ctx context.Context, q wire.Query) (a wire.Answer, err error) {
	err = r.try(ctx, nil, r.opts.MaxRetries, func(m *memberConn, _ bool) verdict {
		if q.Bytes > 0 && m.stream.Other().Level < level.Contents {
			return verdict{done: true, err: level.Early(level.Contents)}
		}
		a, err = r.listAt(ctx, m, q)
		return readVerdict(err)
	})
	if err != nil && ctx.Err() != nil && len(a.Entries) > 0 {
		// Nothing is wrong with the cell.
		return a, fmt.Errorf("%d of %d children had come: %w", len(a.Entries), a.Entry.Stat.Children, ctx.Err())
	}
	return a, err
}

// listAt asks one member. After an error, a has the entries that have come.
func (r *Cell) listAt(ctx context.Context, m *memberConn, q wire.Query) (a wire.Answer, err error) {
	c, limit := m.newCursor(0, q.Bytes > 0), &q.Most
	if q.Bytes > 0 {
		limit = &q.Bytes
	}
	if *limit == 0 || q.Whole {
		c.number = r.numbers.Add(1)
	}
	c.size = min(c.size, cmp.Or(*limit, c.size))
	*limit = c.size
	parse := func(b []byte) (more bool, err error) {
		part, err := wire.ParseListed(b)
		if err != nil {
			return false, err
		}
		more = part.More && len(part.Entries) > 0 // without entries: the contents are too large for Whole
		if a.Entries != nil {
			part.Entries = append(a.Entries, part.Entries...)
		}
		a = part
		return more, nil
	}
	more, err := c.fetch(ctx, wire.KindList, wire.AppendListCall(nil, &wire.ListCall{Number: c.number, Query: q}), parse)
	if errors.Is(err, transport.ErrNoHandler) { // a member of the first release, which gives all or nothing
		a, err = ask(ctx, m, wire.KindQuery, wire.AppendQuery(nil, &q), wire.CallTime, wire.ParseAnswer)
		a.Entries = slices.DeleteFunc(a.Entries, func(e wire.Stored) bool { return e.Path <= q.After })
	}
	for more && c.number != 0 {
		more, err = c.fetch(ctx, wire.KindMore, wire.AppendMoreCall(nil, &wire.MoreCall{Number: c.number, Most: c.size}), parse)
	}
	return a, err
}
