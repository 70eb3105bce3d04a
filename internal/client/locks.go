package client

import (
	"context"
	"errors"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// Locks asks how locks stand.
func (r *Cell) Locks(ctx context.Context, c *wire.LocksCall) (*wire.LocksAnswer, error) {
	var a wire.LocksAnswer
	payload := wire.AppendLocksCall(nil, c)
	older := false
	err := r.try(ctx, nil, r.opts.MaxRetries, func(home *memberConn, _ bool) verdict {
		m := r.newer(home)
		var err error
		a, err = ask(ctx, m, wire.KindLocks, payload, wire.CallTime, wire.ParseLocksAnswer)
		a.Epoch = m.attached.Epoch
		older = errors.Is(answerIn(err), transport.ErrNoHandler)
		return m.newerVerdict(err)
	})
	if older && !c.Below {
		return r.oldLock(ctx, c.Path)
	}
	if err != nil {
		return nil, err
	}
	return &a, nil
}

// oldLock asks members of the first release about one lock. They know neither for how long it has been held, nor who waits where.
func (r *Cell) oldLock(ctx context.Context, path string) (*wire.LocksAnswer, error) {
	a, err := r.Query(ctx, wire.Query{Kind: wire.QueryLock, Path: path})
	if err == nil {
		err = rule.AnswerError(r.principal, &a)
	}
	if err != nil {
		return nil, err
	}
	l := wire.LockAt{Path: path, State: a.Lock, Ahead: a.Lock.Waiters, Held: make([]wire.HeldTime, len(a.Lock.Holders))}
	for i := range l.Held {
		l.Held[i].AtLeast = true
	}
	return &wire.LocksAnswer{Revision: a.Revision, Epoch: a.Epoch, Locks: []wire.LockAt{l}}, nil
}
