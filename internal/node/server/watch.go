package server

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/watch"
)

// watch registers a watch and answers with the revision from which it counts.
func (c *conn) watch(ctx context.Context, call wire.WatchCall) ([]byte, error) {
	if err := c.screen.form(call.Path, true); err != nil {
		return nil, err
	}
	return c.cursors.begin(ctx, watchCursors, call.Number, &watchSource{conn: c, call: call})
}

// watchSource is the watch of a dialled client at its member. A part waits until there is something to tell, and names the revision
// up to which everything was told. This revision is all that the client needs to continue at another member.
type watchSource struct {
	conn  *conn
	call  wire.WatchCall
	watch *member.Watch
}

func (s *watchSource) first(ctx context.Context) (part []byte, more bool, err error) {
	c := s.conn
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	w, now, err := c.node.RegisterFor(ctx, c.screen.principal, watch.Key{Path: s.call.Path, Recursive: s.call.Recursive}, s.call.From)
	if err != nil {
		return nil, false, err
	}
	s.watch = w
	return wire.AppendWatched(nil, &wire.Watched{Contact: c.node.LeaderContact(), Now: now, Done: w.Done}), true, nil
}

func (s *watchSource) next(ctx context.Context, _ partCall) (part []byte, more bool, err error) {
	c := s.conn
	told, err := c.gather(ctx, s.watch)
	if err != nil {
		return nil, false, err
	}
	// One write may be told to thousands of watches. While they wait for a place, their events refer to the state's own bytes, and
	// no watch has a copy.
	select {
	case c.telling <- struct{}{}:
	case <-ctx.Done():
		return nil, false, ctx.Err()
	}
	told.Contact = c.node.LeaderContact()
	told.For(c.level)
	return wire.AppendWatched(nil, &told), true, nil
}

func (s *watchSource) close() {
	if s.watch != nil {
		s.watch.Close()
	}
}

// gather waits for the next events of w, and adds those that follow without waiting.
func (c *conn) gather(ctx context.Context, w *member.Watch) (told wire.Watched, err error) {
	wait, cancel := context.WithTimeout(ctx, wire.WatchTime)
	defer cancel()
	// The answer tells the client that this node is behind. There may be thousands, which need not all leave at once.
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
			told.Events = append(told.Events, wire.Event{Kind: uint8(e.Kind), Path: e.Path, Revision: e.Revision, Entry: e.Entry()})
		}
		told.Done, told.Led = s.Done, s.Led
		if s.Led || size > watchBytes {
			break // a change of the leader has its place among the events: behind those that were told
		}
		var more bool
		if s, more, err = w.More(); err == nil && !more {
			told.Done = max(told.Done, s.Done)
			break
		}
	}
	if len(told.Events) > 0 {
		err = nil // first what there is; the fault is met again
	}
	return told, err
}
