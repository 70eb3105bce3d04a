package client

import (
	"context"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/cache"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/level"
)

// memberLine is the stream to the member that leads the cell, for a Client that caches. If no address leads there, as behind a load
// balancer, it is that to a member which passes on what is asked.
type memberLine struct{ conn *memberConn }

const linePause = 100 * time.Millisecond // before members are asked again who leads

// pollPatience is how long a poll may be without an answer before its member must be gone.
const pollPatience = wire.PollTime + wire.CallTime

func (l memberLine) Call(ctx context.Context, k wire.Kind, payload []byte) ([]byte, error) {
	patience := wire.CallTime
	if k == wire.KindCachePoll {
		patience = pollPatience
	}
	return l.conn.call(ctx, k, payload, patience)
}

// Line looks for the member that says of itself that it leads.
func (r *Cell) Line(ctx context.Context) (cell.Line, error) {
	ctx, cancel := context.WithTimeout(ctx, cache.ClientLease)
	defer cancel()
	for {
		r.mu.Lock()
		changed, conns := r.mu.changed, r.members()
		r.mu.Unlock()
		if c := r.leader(ctx, conns); c != nil {
			return memberLine{c}, nil
		}
		if !sleep(ctx, linePause, changed) {
			return nil, ctx.Err()
		}
	}
}

// leader asks all of conns who leads, and returns the one that names itself, or else one that knows a leader which is none of them.
func (r *Cell) leader(ctx context.Context, conns []*memberConn) *memberConn {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type outcome struct {
		conn *memberConn
		wire.Contact
	}
	found := make(chan outcome, len(conns))
	reached := make(map[string]bool)
	for _, c := range conns {
		reached[string(c.stream.Other().Server)] = true
	}
	for _, c := range conns {
		if !r.TryGo(func() {
			t, _ := ask(ctx, c, wire.KindContact, nil, contactTime, wire.ParseContact) // an error counts as no contact
			found <- outcome{c, t}
		}) {
			return nil
		}
	}
	var relay *memberConn
	for range conns {
		switch o := <-found; {
		case !o.InContact:
		case o.Leader == string(o.conn.stream.Other().Server):
			return o.conn
		case !reached[o.Leader] && o.conn.stream.Other().Level >= level.Caches:
			relay = o.conn
		}
	}
	return relay
}
