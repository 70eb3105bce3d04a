package server

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/chubbygo/chubby/internal/fault"
	"github.com/chubbygo/chubby/internal/member"
	"github.com/chubbygo/chubby/internal/transport"
	"github.com/chubbygo/chubby/internal/watch"
	"github.com/chubbygo/chubby/internal/wire"
)

// A dialled client's watch is a watch of its member. The client asks for what comes next, one question at a time for each
// watch, and the answer waits until there is something. So nothing is queued for a client that does not ask, and what it
// has been told up to is enough to go on at another member.

// watch registers one.
func (c *conn) watch(ctx context.Context, payload []byte) ([]byte, error) {
	call, err := wire.ParseWatchCall(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	if err := c.screen.form(call.Path, true); err != nil {
		return nil, err
	}
	c.mu.Lock()
	_, taken := c.mu.watches[call.Number]
	free := !taken && !c.mu.left && len(c.mu.watches) < transport.MaxClientWatches
	if free {
		c.mu.watches[call.Number] = nil
	}
	c.mu.Unlock()
	switch {
	case taken:
		return nil, fmt.Errorf("%w: watch %d is there already", fault.ErrBadOptions, call.Number)
	case !free:
		return nil, fmt.Errorf("%w: %d watches of one client", fault.ErrOverloaded, transport.MaxClientWatches)
	}
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	w, now, err := c.node.RegisterFor(ctx, c.screen.principal, watch.Key{Path: call.Path, Recursive: call.Recursive}, call.From)
	c.mu.Lock()
	_, wanted := c.mu.watches[call.Number]
	if err == nil && wanted {
		c.mu.watches[call.Number] = w
	} else {
		delete(c.mu.watches, call.Number)
	}
	c.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if !wanted { // ended meanwhile, or the client is gone
		w.Close()
		return nil, context.Canceled
	}
	return wire.AppendWatched(nil, &wire.Watched{Contact: c.node.LeaderContact(), Now: now, Done: w.Done}), nil
}

// next waits for what a watch has to tell, and gathers what follows without waiting.
func (c *conn) next(ctx context.Context, payload []byte) ([]byte, error) {
	number, err := wire.ParseNumber(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	// While it is out, nobody else can take it: a watch belongs to one goroutine.
	c.mu.Lock()
	w := c.mu.watches[number]
	if w != nil {
		c.mu.watches[number] = nil
	}
	c.mu.Unlock()
	if w == nil {
		return nil, fmt.Errorf("%w: watch %d is unknown, or busy", fault.ErrBadOptions, number)
	}
	told, err := c.gather(ctx, w)
	c.mu.Lock()
	_, wanted := c.mu.watches[number]
	if wanted = wanted && err == nil; wanted {
		c.mu.watches[number] = w
	} else {
		delete(c.mu.watches, number)
	}
	c.mu.Unlock()
	if !wanted {
		w.Close()
	}
	if err != nil {
		return nil, err
	}
	// One write may be told to thousands of watches. Until there is a place what they are told is the state's own bytes, and
	// not a copy for each.
	select {
	case c.telling <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	told.Contact = c.node.LeaderContact()
	told.For(c.level)
	return wire.AppendWatched(nil, &told), nil
}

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

// end ends a watch, or a list or a backup that the client does not want to the end.
func (c *conn) end(payload []byte) error {
	number, err := wire.ParseNumber(payload)
	if err != nil {
		return fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	c.mu.Lock()
	w := c.mu.watches[number]
	delete(c.mu.watches, number)
	c.mu.Unlock()
	if w != nil {
		w.Close()
	}
	c.forget(number)
	c.forgetBackup(number)
	return nil
}
