package server

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/watch"
)

// serveWatch registers a watch, and responds with the revision at which the watch starts.
func (c *clientConn) serveWatch(ctx context.Context, call wire.WatchCall) ([]byte, error) {
	if err := c.checker.checkPathSyntax(call.Path, true); err != nil {
		return nil, err
	}
	return c.cursors.openCursor(ctx, watchCursors, call.Number, &watchSource{conn: c, call: call})
}

// watchSource is the watch of a remote client at its member. Each part waits for events, and names
// the revision up to which all events were sent. The client needs only this revision to continue at
// another member.
type watchSource struct {
	conn  *clientConn
	call  wire.WatchCall
	watch *member.Watch
}

func (s *watchSource) firstPart(ctx context.Context) (part []byte, more bool, err error) {
	c := s.conn
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	key := watch.Key{Path: s.call.Path, Recursive: s.call.Recursive}
	w, now, err := c.node.RegisterFor(ctx, c.checker.principal, key, s.call.From)
	if err != nil {
		return nil, false, err
	}
	s.watch = w
	return wire.AppendWatched(nil, &wire.Watched{Contact: c.node.LeaderContact(), Now: now, Done: w.Done}), true, nil
}

func (s *watchSource) nextPart(ctx context.Context, _ partCall) (part []byte, more bool, err error) {
	c := s.conn
	answer, err := c.collectEvents(ctx, s.watch)
	if errors.Is(err, fault.ErrPermission) {
		// A client of an older release ends its watch only for ErrLagged. After any other error it
		// registers again at the same revision, which may fail in the same way forever.
		err = fmt.Errorf("%w: %w", err, fault.ErrLagged)
	}
	if err != nil {
		return nil, false, err
	}
	// One write may concern thousands of watches, so only a few responses are encoded at a time. While
	// a response waits for a slot, its events share the state's bytes and need no copy.
	select {
	case c.watchAnswerSlots <- struct{}{}:
	case <-ctx.Done():
		return nil, false, ctx.Err()
	}
	answer.Contact = c.node.LeaderContact()
	answer.For(c.featureLevel)
	return wire.AppendWatched(nil, &answer), true, nil
}

func (s *watchSource) close() {
	if s.watch != nil {
		s.watch.Close()
	}
}

// collectEvents waits for the next events of w, and adds later events that are already available.
func (c *clientConn) collectEvents(ctx context.Context, w *member.Watch) (answer wire.Watched, err error) {
	wait, cancel := context.WithTimeout(ctx, wire.WatchTime)
	defer cancel()
	// If this node falls behind the cell, respond early, so that the client learns of it. The random
	// delay spreads the moves of thousands of clients over time.
	defer context.AfterFunc(c.node.Current(), func() { time.AfterFunc(rand.N(wire.AnswerTime), cancel) })()
	s, err := w.Next(wait)
	if over := wait.Err(); over != nil && errors.Is(err, over) && ctx.Err() == nil {
		return wire.Watched{Done: w.Done}, nil
	}
	size := 0
	for err == nil {
		for i := range s.Events {
			e := &s.Events[i]
			size += int(e.Bytes())
			answer.Events = append(answer.Events, wire.Event{
				Kind:     uint8(e.Kind),
				Path:     e.Path,
				Revision: e.Revision,
				Entry:    e.Entry(),
			})
		}
		answer.Done, answer.Led = s.Done, s.Led
		if s.Led || size > watchAnswerBytes {
			break // A leader change ends the response, so it keeps its order among the events.
		}
		var more bool
		s, more, err = w.More()
		if err == nil && !more {
			answer.Done = max(answer.Done, s.Done)
			break
		}
	}
	if len(answer.Events) > 0 {
		err = nil // Deliver the events first. The next call gets the error again.
	}
	return answer, err
}
