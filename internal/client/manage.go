package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// longest is the patience for what takes its time at a member. A stream whose other side is gone breaks long before.
const longest = 1 << 62

// Manage has the home do what looks after the cell.
func (r *Cell) Manage(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	var a wire.MemberAnswer
	var said error // by the last member that had no answer yet
	payload := wire.KindManage.AppendMemberCall(nil, q)
	asks := q.Op == wire.MemberList || q.Op == wire.MemberCheck
	err := r.try(ctx, nil, r.opts.MaxRetries, func(home *memberConn, offered bool) verdict {
		m := r.newer(home)
		patience := wire.ManageTime(m.attached.Heartbeat) + wire.CallTime - wire.AnswerTime
		if q.Op.Named() {
			patience = longest
		}
		var err error
		if a, err = ask(ctx, m, wire.KindManage, payload, patience, wire.KindManage.ParseMemberAnswer); err != nil {
			said = answerIn(err)
			return m.manageVerdict(err, asks, offered)
		}
		return verdict{done: true}
	})
	if err != nil && said != nil && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", err, said) // which tells what the call was waiting for
	}
	if err != nil {
		return nil, err
	}
	return &a, nil
}

// waits are in what a member answers when it has no answer of the cell yet, or is not the one to ask.
var waits = [...]error{
	context.DeadlineExceeded, context.Canceled, transport.ErrNotFounded, transport.ErrNotLeader, fault.ErrNoLeader, fault.ErrClosed,
}

// manageVerdict judges an attempt of Manage that got an error. Unlike a command, what was asked for is named by its outcome, so a
// member's own word is final unless it says that it waits.
func (m *memberConn) manageVerdict(err error, asks, offered bool) verdict {
	answer := answerIn(err)
	is := func(what error) bool { return errors.Is(answer, what) }
	uncertain := is(fault.ErrUncertain) && !asks
	switch {
	case errors.Is(err, transport.ErrNotSent):
		return verdict{err: err}
	case answer == nil:
		return verdict{offered: !asks, err: err}
	case is(transport.ErrNoHandler):
		return verdict{done: true, err: m.older()}
	case slices.ContainsFunc(waits[:], is):
		return verdict{offered: uncertain, err: err}
	case is(fault.ErrOverloaded):
		return verdict{refused: true, err: err}
	case offered && is(fault.ErrConflict): // the change that is under way may be the first copy of this one
		return verdict{err: err}
	}
	return verdict{done: true, err: err}
}

// newer gives the home, or another member if the home has a release that does not know what operators ask.
func (r *Cell) newer(home *memberConn) *memberConn {
	const least = 2 // feature level of the first release that knows it
	if home.stream.Other().Level >= least {
		return home
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.members() {
		if m.stream.Other().Level >= least {
			return m
		}
	}
	return home
}

// newerVerdict is readVerdict for a call that members of older releases do not know.
func (m *memberConn) newerVerdict(err error) verdict {
	if errors.Is(answerIn(err), transport.ErrNoHandler) {
		return verdict{done: true, err: m.older()}
	}
	return readVerdict(err)
}

// older is the error for a member that does not know a call.
func (m *memberConn) older() error {
	return fmt.Errorf("%w: the member at %s has an older release, which does not know this call; ask another one, or upgrade it", fault.ErrConflict, m.addr)
}
