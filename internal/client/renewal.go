package client

import (
	"context"
	"errors"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// A KeepAlive may go through any member, since only the cell leader answers it. It goes through the home, where others are on
// their way at the same moment, unless that one failed to bring the last, or something long is on its way there, behind which a
// lease could end. A cell of one has no other member: then the KeepAlive gets a connection of its own.

// fallIn waits for the next of the moments at which clients send their KeepAlives, one each pace.Tick. So one awakening of a
// member serves all that send in the same, and a member whose clients have nothing else to say sleeps between them. They are many
// enough that ten thousand clients do not come at once. Where time is short nobody waits.
func fallIn(ctx context.Context) {
	if end, ok := ctx.Deadline(); !ok || time.Until(end) < 10*pace.Tick {
		return
	}
	sleep(ctx, pace.Together(pace.Tick), nil)
}

// soon is longer than a KeepAlive takes where all is well: its member gathers those of its clients for up to a pace.Tick.
const soon = 2 * pace.Tick

// refusalsMost is how many members may refuse a KeepAlive before the keeper pauses.
const refusalsMost = 3

// Renew asks one member after the other, until one answers or ctx ends. Then the keeper makes the next attempt, with what is to be
// renewed by then, and that begins with another member.
func (r *Cell) Renew(ctx context.Context, k *wire.KeepAlive) (answer []byte, err error) {
	if len(k.Holds) == 0 {
		fallIn(ctx)
	}
	payload := wire.AppendKeepAlive(nil, k)
	for refusals := 0; ; {
		m, company := r.renewer()
		if m == nil {
			select {
			case <-company.Done():
				continue
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		answer, err = r.renewAt(ctx, m, company, payload)
		if answerIn(err) != nil {
			refusals++
		}
		if err == nil || ctx.Err() != nil || refusals == refusalsMost {
			return answer, err
		}
	}
}

// renewAt asks one member, until another comes that may know more.
func (r *Cell) renewAt(ctx context.Context, m *memberConn, company context.Context, payload []byte) ([]byte, error) {
	attempt, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(company, cancel)()
	if m.stream.Busy() { // everybody is
		defer time.AfterFunc(soon, func() { life.Wake(m.link.doubted) }).Stop()
	}
	asked := time.Now()
	answer, err := m.call(attempt, wire.KindRenew, payload, wire.CallTime)
	// Who had less time than a KeepAlive takes that is well has not failed, nor has who was left for another.
	failed := answerIn(err) != nil || err != nil && (attempt.Err() == nil || ctx.Err() != nil && time.Since(asked) >= soon)
	r.mu.Lock()
	if failed {
		m.unrenewed++
	} else if err == nil {
		m.unrenewed, r.mu.took = 0, time.Since(asked)
	}
	r.mu.Unlock()
	if failed && answerIn(err) == nil {
		life.Wake(m.link.doubted)
	}
	// Who waits for a grant asks nothing by which he would notice that the home is behind and cannot tell him.
	if failed || (*r.owner.Load()).Waits() {
		r.doubt()
	}
	return answer, err
}

// renewer chooses who is asked to renew sessions; nil = nobody can be. company ends when there is somebody new to ask.
func (r *Cell) renewer() (best *memberConn, company context.Context) {
	r.mu.Lock()
	var idle []*memberConn
	least := 0
	for _, l := range r.mu.links {
		if l.side != nil && l.open() && !l.conn.stream.Busy() {
			idle, l.side = append(idle, l.side), nil
		}
		for _, c := range [...]*memberConn{l.conn, l.side} {
			if c == nil || c.stream.Life().Err() != nil || !r.ours(c) {
				continue
			}
			cost := 4 * c.unrenewed
			if c.stream.Busy() {
				cost += 2
			}
			if c != r.mu.home {
				cost++
			}
			// Of equals the newest: it is there because something was wrong.
			if best == nil || cost < least || cost == least && c.since.After(best.since) {
				best, least = c, cost
			}
		}
	}
	company = r.mu.company
	r.mu.Unlock()
	for _, c := range idle {
		c.stream.Fail(errNotNeeded)
	}
	return best, company
}

// errNotNeeded ends a connection that KeepAlives had for themselves.
var errNotNeeded = errors.New("what was long on the way has arrived")
