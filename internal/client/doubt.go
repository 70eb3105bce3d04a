package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// A stream that stands need not lead anywhere. A firewall that was restarted drops what belongs to connections that it does not know,
// and tells nobody. A load balancer has led to a member that has lost the cell since, and would lead to another one now. The network
// does not tell either from a member that is gone or a cell without a majority. A second connection to the same address does.

const (
	anewPauseMin = 200 * time.Millisecond // between second connections to one address; doubling
	anewPauseMax = 30 * time.Second
)

// errReplaced is why a stream ends whose address leads elsewhere by now, or there again.
var errReplaced = errors.New("a new connection to the address took its place")

// attend waits until the stream to a member is over. If another one to the same address is better, it returns that.
func (l *memberLink) attend(c *memberConn) *memberConn {
	pause := pace.Pause{Min: anewPauseMin, Max: anewPauseMax}
	var apart time.Time // since when the member has said that it is not in contact with the cell
	for {
		select {
		case <-c.stream.Life().Done():
			return nil
		case <-l.doubted:
		}
		if c.stream.Busy() {
			l.accompany()
			continue
		}
		patience := l.cell.patience()
		t, err := ask(c.stream.Life(), c, wire.KindContact, nil, patience, wire.ParseContact)
		switch {
		case c.stream.Life().Err() != nil:
			return nil
		case err != nil && answerIn(err) == nil: // silent
		case err != nil || t.InContact || !l.cell.alone():
			apart = time.Time{}
			pause.Reset()
			continue
		case apart.IsZero():
			apart = time.Now()
			continue
		case time.Since(apart) < patience: // most elections are over by then
			continue
		}
		silent := err != nil
		next, err := l.connect(new(transport.Turns))
		if err == nil && (silent || next.attached.InContact && next.stream.Other().Server != c.stream.Other().Server) {
			return next
		}
		if err == nil {
			next.stream.Fail(errReplaced)
			next.stream.Wait()
		}
		if !sleep(c.stream.Life(), pause.Next(), nil) {
			return nil
		}
	}
}

// accompany opens a second stream to the address, for KeepAlives alone, unless there is one.
func (l *memberLink) accompany() {
	r := l.cell
	r.mu.Lock()
	has := l.side != nil && l.side.stream.Life().Err() == nil
	r.mu.Unlock()
	if has {
		return
	}
	c, err := l.connect(new(transport.Turns))
	if err != nil {
		r.opts.Logger.Debug("no connection for KeepAlives alone", "addr", l.addr, "err", err)
		return
	}
	r.mu.Lock()
	l.side = c
	r.gather()
	r.mu.Unlock()
}

// patience is how long a stream may leave a question without an answer that every member has at once. A KeepAlive has waited for a
// tenth of the lease before; together that is a third.
func (r *Cell) patience() time.Duration {
	if lease := (*r.owner.Load()).Lease(); lease > 0 {
		return min(lease/4, wire.CallTime)
	}
	return wire.CallTime
}

// alone reports whether all that can be reached is one member.
func (r *Cell) alone() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.ContainsFunc(r.mu.links, func(l *memberLink) bool { return l.later }) {
		return false // nobody has tried
	}
	members := r.members()
	for _, c := range members {
		if c.stream.Other().Server != members[0].stream.Other().Server {
			return false
		}
	}
	return len(members) > 0
}

// gather tells KeepAlives that wait for a member that there is another. Called with mu held.
func (r *Cell) gather() {
	r.mu.gathered()
	r.mu.company, r.mu.gathered = context.WithCancel(r.ctx)
}
