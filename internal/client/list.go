package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/level"
	"github.com/chubbygo/chubby/internal/transport"
	"github.com/chubbygo/chubby/internal/wire"
)

// A directory comes in parts, each asked for when the last is here: so it gets through a line of any rate, and a KeepAlive
// waits behind one part at most. The member keeps the rest as it was at the first.
const (
	firstPart = 512                    // children, as long as nothing is known of the line; enough for most directories
	leastPart = 32                     // where the line is slow
	mostPart  = 8192                   // where it is fast
	partTime  = 250 * time.Millisecond // that a part should take
)

// list asks for a directory, or for the part of one that q names.
func (r *Cell) list(ctx context.Context, q wire.Query) (a wire.Answer, err error) {
	err = r.try(ctx, nil, r.opts.MaxRetries, func(m *memberConn, _ bool) verdict {
		if q.Bytes > 0 {
			if m.stream.Other().Level < level.Contents {
				return verdict{done: true, err: level.Early(level.Contents)}
			}
			a, err = m.listContents(ctx, r.watches.Add(1), q)
		} else {
			a, err = m.list(ctx, r.watches.Add(1), q)
		}
		if err != nil {
			return faultVerdict(err, true)
		}
		return verdict{done: true}
	})
	if err != nil && ctx.Err() != nil && len(a.Entries) > 0 {
		// Nothing is wrong with the cell.
		return a, fmt.Errorf("%d of %d children had come: %w", len(a.Entries), a.Entry.Stat.Children, ctx.Err())
	}
	return a, err
}

// partOf gives how many children the line carries in partTime, as far as known.
func (m *memberConn) partOf() uint32 { return cmp.Or(m.part.Load(), firstPart) }

// list asks one member. What has come before an error is in a.
func (m *memberConn) list(ctx context.Context, number uint64, q wire.Query) (a wire.Answer, err error) {
	most := q.Most
	q.Most = m.partOf()
	if most > 0 {
		number, q.Most = 0, min(q.Most, most) // one part is wanted, and there is nothing to keep
	}
	began := time.Now()
	a, err = m.ask(ctx, wire.KindList, wire.AppendListCall(nil, &wire.ListCall{Number: number, Query: q}))
	if errors.Is(err, transport.ErrNoHandler) {
		return m.listWhole(ctx, q)
	}
	for err == nil && a.More {
		q.Most = nextPart(q.Most, time.Since(began))
		m.part.Store(q.Most)
		if most > 0 {
			break
		}
		began = time.Now()
		var b wire.Answer
		b, err = m.ask(ctx, wire.KindMore, wire.AppendMoreCall(nil, &wire.MoreCall{Number: number, Most: q.Most}))
		if err != nil {
			m.forgetWatch(number) // lists and watches have numbers of one kind
			break
		}
		a.Entries, a.More = append(a.Entries, b.Entries...), b.More
	}
	return a, err
}

// listContents is list with the contents of files. Parts have as many bytes as the line carries in partTime.
func (m *memberConn) listContents(ctx context.Context, number uint64, q wire.Query) (a wire.Answer, err error) {
	q.Bytes = min(q.Bytes, cmp.Or(m.contents.Load(), firstBackup))
	if !q.Whole {
		number = 0 // one part is wanted, and there is nothing to keep
	}
	began := time.Now()
	a, err = m.ask(ctx, wire.KindList, wire.AppendListCall(nil, &wire.ListCall{Number: number, Query: q}))
	for err == nil && a.More && len(a.Entries) > 0 {
		q.Bytes = fitting(q.Bytes, time.Since(began), leastBackup, mostBackup)
		m.contents.Store(q.Bytes)
		if !q.Whole {
			break
		}
		began = time.Now()
		var b wire.Answer
		if b, err = m.ask(ctx, wire.KindMore, wire.AppendMoreCall(nil, &wire.MoreCall{Number: number, Most: q.Bytes})); err != nil {
			m.forgetWatch(number)
			break
		}
		a.Entries, a.More = append(a.Entries, b.Entries...), b.More
	}
	return a, err
}

func (m *memberConn) ask(ctx context.Context, k wire.Kind, call []byte) (wire.Answer, error) {
	b, err := m.call(ctx, k, call, wire.CallTime)
	if err != nil {
		return wire.Answer{}, err
	}
	a, err := wire.ParseListed(b)
	if err != nil {
		m.stream.Fail(err)
	}
	return a, err
}

// listWhole asks a member of an older release, which gives all or nothing.
func (m *memberConn) listWhole(ctx context.Context, q wire.Query) (wire.Answer, error) {
	b, err := m.call(ctx, wire.KindQuery, wire.AppendQuery(nil, &q), wire.CallTime)
	if err != nil {
		return wire.Answer{}, err
	}
	a, err := wire.ParseAnswer(b)
	if err != nil {
		m.stream.Fail(err)
		return a, err
	}
	for len(a.Entries) > 0 && a.Entries[0].Path <= q.After {
		a.Entries = a.Entries[1:]
	}
	return a, nil
}

// nextPart sizes a part by how long the last one took.
func nextPart(last uint32, took time.Duration) uint32 {
	return fitting(last, took, leastPart, mostPart)
}

// fitting sizes the next part between least and most, so that it takes partTime.
func fitting(last uint32, took time.Duration, least, most float64) uint32 {
	next := float64(last) * float64(partTime) / float64(max(took, time.Microsecond))
	next = min(max(next, float64(last)/4), 4*float64(last))
	return uint32(min(max(next, least), most))
}
