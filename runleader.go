package chubby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/protocol/candidacy"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/session"
)

// RunLeader calls fn whenever this process leads at path, in an election of your application. It campaigns, calls fn, and
// campaigns again when the leadership was lost, in a new session if the old one has ended. docs/guide.md has a whole service.
// Candidates follow each other in the order of their campaigns, unless they have the option [Priority].
//
// The context of fn ends when the leadership ends or when ctx does, and fn must return then. If fn does not return, a warning
// is logged after 1, 3, 7, 15, ... seconds. After 30 s, chubby status and the status page report the leader as stuck; see
// [StoppingLeader]. Package chubbyhttp has a liveness probe that restarts such a process.
//
// RunLeader campaigns again only after fn has returned, so one RunLeader never runs fn twice at the same time. But calls of fn in
// different processes can overlap: when the leadership is lost, the next leader starts, even if fn ignores its context or its
// process is paused. So writes need fencing. Send [Leadership.Sequencer] with each write, and let the resource refuse an older
// one; see [IfHolds] and package fence. Each call of fn has a larger sequencer than all earlier calls.
//
// Without the option [Watchdog], RunLeader releases the leadership only after fn has returned. A deadlocked fn then keeps the
// leadership for as long as its process lives and reaches the cell.
//
// RunLeader keeps electing in a cell that has reached Limits.TotalBytes or Limits.Entries, so that a leader can delete keys.
// The election must have had a leader, its file must still exist, and value must have at most 1 KiB. Up to 256 candidates
// of an election can then wait, within a reserve for all elections of a sixteenth of each limit, and at least 64 KiB and
// 128 entries. Other candidates log a warning, and try again.
//
// What happens when fn returns:
//   - [Client.Switchover] or [Preempt] has asked the leader to step down: the context of fn has ended with the cause
//     ErrStepDown, while [Leadership.Context] lasts. Whatever fn returns, RunLeader gives the leadership up, and campaigns again.
//   - Its error is [ErrStepDown]: RunLeader gives the leadership up, and campaigns again, at once if it has led for 5 s.
//     Otherwise it pauses before, for 100 ms at first and for 5 s at most. The third time in a row is logged as a warning.
//   - [Leadership.StepDown] was called, or its [Watchdog] has expired: whatever fn returns, RunLeader continues as after
//     ErrStepDown.
//   - The leadership still stands, or fn gave it up by Resign or by closing the session: RunLeader returns the error of fn.
//     A Resign after the context of fn has ended does not count; see [Leadership.Resign].
//   - The leadership was in doubt because the session's lease ran out, and the session is saved within its grace period:
//     RunLeader calls fn again, with a new Leadership and a larger sequencer. The published value stays, and
//     observers see no gap. With [MaxHold], or below feature level 6, RunLeader campaigns again instead.
//   - The leadership was lost: RunLeader campaigns again, at once if the last campaign and fn together took at least 100 ms.
//     Otherwise, and after a campaign that the cell refused, it pauses in the same way.
//
// When ctx ends, RunLeader returns the error of fn if there is one, and otherwise the error of ctx. It makes no difference
// whether it was leading or waiting. So nil always means that fn has finished its work. RunLeader also returns
// ErrClosed, and the errors of Campaign that another attempt would meet too. If fn panics, the leadership is released after
// its [LockDelay], and the panic continues at once.
//
// If fn fails after ctx has ended, and the leadership was lost or the Client closed before fn returned, the error matches
// both that of fn and that of ctx. Like every [Error], it matches only one of context.Canceled and
// context.DeadlineExceeded. After ErrStepDown, the error is that of ctx alone.
//
// Programs exit on an error of fn, and its cause can meet one leader after another. Without disks, the keys would end
// with the last replica. So RunLeader gives the leadership up, and holds the error back while this replica has the only
// copy of the keys: until another replica or the mirror has them, until ctx ends, or for 6 minutes. A replica that runs
// the cell alone returns the error at once, unless another replica has just failed. To try again instead of exiting,
// let fn return [ErrStepDown].
//
// While ctx lasts, the error of RunLeader is never context.Canceled, even if that of fn was. So a program can take
// context.Canceled for its own shutdown.
func (c *Client) RunLeader(ctx context.Context, path string, value []byte, fn func(context.Context, *Leadership) error, opts ...LockOption) error {
	return c.runLeader(ctx, path, value, fn, opts, nil)
}

// RunLeader is [Client.RunLeader] in this session. It returns ErrSessionExpired when the session has
// ended.
func (s *Session) RunLeader(ctx context.Context, path string, value []byte, fn func(context.Context, *Leadership) error, opts ...LockOption) error {
	return s.client.runLeader(ctx, path, value, fn, opts, s)
}

const (
	campaignPauseMin = 100 * time.Millisecond
	campaignPauseMax = 5 * time.Second
)

// runLeader is RunLeader in the session s, or in the default session if s is nil.
func (c *Client) runLeader(
	ctx context.Context, path string, value []byte, fn func(context.Context, *Leadership) error, opts []LockOption, s *Session,
) error {
	path = strings.Clone(path) // metrics and the status keep it after the caller may have reused its memory
	r := &leaderRun{client: c, session: s, path: path, value: value, fn: fn, opts: applyLockOptions(opts)}
	err := r.campaignObserved(ctx)
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		// Programs take context.Canceled for their own shutdown, and would end with the exit code 0.
		return &Error{Op: "run leader", Path: path, Err: fault.Hide(err, context.Canceled)}
	}
	return err
}

// keyKeeper keeps the errors of RunLeader's function from ending all replicas without disks, and so their keys.
type keyKeeper interface {
	NoteRun(path string)                        // RunLeader begins
	AwaitHeir(ctx context.Context, path string) // RunLeader is about to return an error
}

// leaderRun is one call of RunLeader.
//
// Keep the frames between RunLeader and fn small, by doing other work in calls that return before fn
// begins. A campaign grows the stack to 16 KiB, and the runtime halves a stack only while less than a
// quarter is in use. That is a quarter of a tenant's memory; see BenchmarkTenantMemory in recipes.
type leaderRun struct {
	client  *Client
	session *Session // nil = the default session, which is replaced when it has ended
	path    string
	value   []byte
	fn      func(context.Context, *Leadership) error
	opts    lockOptions

	candidate *candidacy.Candidate // nil without a Priority
	stepDowns stepDowns
	failed    bool // fn has ended the run with an error
}

// term is one leadership of RunLeader.
type term struct {
	leadership *Leadership
	work       context.Context // ends with the context of RunLeader, or when the leader is asked to step down
	asked      func() error    // returns why the leader is to step down, or nil if nobody has asked it
	end        func()          // must be called when the leadership is over, and may be called again

	stop func() <-chan struct{} // see candidacy.Campaign.Stop; nil without a Priority

	// See candidacy.Campaign. They do nothing without a Priority.
	setStuck func(bool)
	setWon   func(generation uint64)
}

// release gives the leadership up. If ctx has ended, the other candidates learn that the leader was
// stopped and has not failed. That costs no time beside the release, unless the cell is slow.
func (t term) release(ctx context.Context) {
	if t.stop == nil || ctx.Err() == nil {
		t.leadership.lock.core.UnlockBriefly(ctx)
		return
	}
	announced, late := t.stop(), time.After(session.CloseTimeout)
	t.leadership.lock.core.UnlockBriefly(ctx)
	select {
	case <-announced:
	case <-late:
	}
}

// campaignRepeatedly is the loop of RunLeader.
func (r *leaderRun) campaignRepeatedly(ctx context.Context) error {
	c, path := r.client, r.path
	clean, err := r.prepare(ctx)
	if err != nil {
		return err
	}
	if c.keeper != nil {
		c.keeper.NoteRun(path)
		defer r.holdFailure(ctx) // last, when this process no longer counts as a candidate
	}
	defer c.campaigns.Begin(clean, c.terms.clock.Boot())() // also between campaigns
	c.leaderRuns.Add(1)
	defer c.leaderRuns.Add(-1)
	pause := campaignPauseMin
	for {
		began, enough, refused := time.Now(), campaignPauseMin, false
		won := c.startWaitLogger(ctx, path, &r.opts)
		t, err := r.campaign(ctx)
		won()
		switch {
		case err == nil:
			elected := time.Now()
			how, err := r.lead(ctx, t)
			switch how {
			case termFinal:
				// To close the session is to ask for the end, like cancelling ctx.
				r.failed = err != nil && !(errors.Is(err, ErrClosed) && errors.Is(t.leadership.lock.session.GoneReason(), ErrClosed))
				return err
			case termAsked:
				enough = 0
			case termSteppedDown: // the time in the queue says nothing about its health
				began, enough = elected, campaignPauseMax
			}
		case r.session == nil && needsNewSession(err): // the next campaign opens another session
		case errors.Is(err, ErrClosed): // also with a fault that looks like the cell's trouble
			return err
		case errors.Is(err, ErrOverloaded), errors.Is(err, ErrNoSpace), (errors.Is(err, ErrNoQuorum) || errors.Is(err, ErrNoLeader)) && ctx.Err() == nil:
			// The cell has trouble for a moment, and a program that leads for months must survive that.
			c.terms.log.Warn("campaign refused; it will be tried again", "path", path, "pause", pause, "err", err)
			refused = true
		default:
			return err
		}
		// Each campaign costs the cell writes, so the next one follows at once only if this one lasted.
		if !refused && time.Since(began) >= enough {
			pause = campaignPauseMin
			continue
		}
		if err := r.rest(ctx, pause); err != nil {
			return err
		}
		pause = min(2*pause, campaignPauseMax)
	}
}

// holdFailure delays the error of fn while it could cost the keys.
func (r *leaderRun) holdFailure(ctx context.Context) {
	if r.failed && ctx.Err() == nil {
		r.client.keeper.AwaitHeir(ctx, r.path)
	}
}

// rest waits between two campaigns. Its error is that of RunLeader.
func (r *leaderRun) rest(ctx context.Context, pause time.Duration) error {
	select {
	case <-time.After(pause):
	case <-ctx.Done():
		return callError(ctx, "run leader", r.path, ctx.Err())
	case <-r.client.cell.Halted(): // the next campaign returns the reason
	}
	return nil
}

// prepare checks the arguments of RunLeader, sets r.candidate, and returns the clean path.
func (r *leaderRun) prepare(ctx context.Context) (clean string, err error) {
	c, path := r.client, r.path
	if r.fn == nil {
		return "", &Error{Op: "run leader", Path: path, Err: errNilFunc}
	}
	clean, err = c.entryPath(path)
	if err := cmp.Or(c.checkValue(r.value), err, rule.RefuseTrailingSlash(path), r.opts.err, rule.Ended(ctx)); err != nil {
		return "", callError(ctx, "campaign", path, err)
	}
	if r.opts.ordered {
		r.candidate = &candidacy.Candidate{Path: clean, Priority: r.opts.priority, Preempt: r.opts.preempt, Owner: c.cell, Log: c.terms.log}
	}
	return clean, nil
}

// campaign waits until the candidate leads.
func (r *leaderRun) campaign(ctx context.Context) (term, error) {
	s := r.session
	if s == nil {
		var err error
		if s, err = r.client.defaultSession(ctx); err != nil {
			return term{}, callError(ctx, "campaign", r.path, err)
		}
	}
	enqueue := func(ctx context.Context) (*Leadership, error) {
		return s.Campaign(ctx, r.path, r.value, LockOption{set: func(o *lockOptions) {
			o.delay, o.maxHold, o.defaultValue = r.opts.delay, r.opts.maxHold, r.opts.defaultValue
		}})
	}
	if r.candidate != nil {
		return s.campaignInOrder(ctx, r.candidate, enqueue)
	}
	l, err := enqueue(ctx)
	return term{
		leadership: l, work: ctx, asked: func() error { return nil }, end: func() {},
		setStuck: func(bool) {}, setWon: func(uint64) {},
	}, err
}

// termEnd says how a term has ended.
type termEnd uint8

const (
	termFinal       termEnd = iota // RunLeader returns
	termLost                       // the leadership was lost
	termAsked                      // the leader was asked to step down
	termSteppedDown                // by StepDown, by ErrStepDown from its function unasked, or by its Watchdog
)

// lead calls fn under a leadership. If that was in doubt and is saved, it calls fn again under a new
// one. The error is that of RunLeader, for termFinal.
func (r *leaderRun) lead(ctx context.Context, t term) (termEnd, error) {
	defer t.end()
	for {
		l := t.leadership
		if r.opts.watchdog > 0 && l.watchdog == nil {
			l.watchdog = session.NewWatchdog(l.lock.core, r.opts.watchdog, r.opts.delay)
		}
		heldToEnd, err := l.lock.core.Run(t.work, func(ctx context.Context) error {
			if !l.beginWork(ctx) || t.asked() != nil { // while the leadership was in doubt
				return nil
			}
			return r.call(ctx, &t)
		})
		if s := l.stepDownCause(); s != nil && !heldToEnd { // a StepDown after the return must not repeat finished work
			err = s.explain(err)
		}
		asked := t.asked() != nil
		if errors.Is(err, ErrStepDown) || asked && heldToEnd {
			t.logStepDown(&r.stepDowns, err)
			t.release(ctx)
			switch {
			case ctx.Err() != nil:
				return termFinal, callError(ctx, "run leader", l.lock.Path(), ctx.Err())
			case asked:
				return termAsked, nil
			}
			return termSteppedDown, nil
		}
		// A bare context.Canceled says only that fn has stopped as it was told to.
		failed := err != nil && err != context.Canceled
		// A deferred Resign after an interruption does not say that the work is done.
		interrupted := l.resignedLate.Load() && ctx.Err() == nil
		if heldToEnd || l.lock.core.WasGivenUp() && !interrupted {
			if !heldToEnd && errors.Is(err, context.Canceled) && ctx.Err() == nil {
				err = fmt.Errorf("the leadership was given up (%w): %w", l.lock.GoneReason(), err)
			}
			if err == nil && ctx.Err() != nil {
				err = callError(ctx, "run leader", l.lock.Path(), ctx.Err())
			}
			t.release(ctx)
			return termFinal, err
		}
		l.lock.session.client.terms.log.Debug("leadership lost", "path", l.lock.Path(), "generation", l.lock.core.Generation(), "fn", err)
		if failed && ctx.Err() != nil {
			l.lock.core.UnlockBriefly(ctx)
			if !errors.Is(err, ctx.Err()) { // programs recognize their shutdown by the error of ctx
				err = fmt.Errorf("%w: %w", ctx.Err(), err)
			}
			return termFinal, callError(ctx, "run leader", l.lock.Path(), err)
		}
		saved, err := l.lock.core.AwaitActive(ctx)
		if err != nil {
			l.lock.core.UnlockBriefly(ctx)
			return termFinal, callError(ctx, "run leader", l.lock.Path(), err)
		}
		if !saved {
			return termLost, nil
		}
		if l.stepDownCause() != nil || t.asked() != nil {
			continue // steps down, and does not call fn
		}
		if !r.renew(ctx, &t) {
			return termLost, nil
		}
	}
}

// renew gives a term whose leadership was in doubt a new Leadership with a larger token. A write
// that the outage has cancelled can still arrive, and only a new token fences it off. If renew
// reports false, it has released the leadership, and the next campaign brings the new token.
func (r *leaderRun) renew(ctx context.Context, t *term) bool {
	if r.opts.maxHold > 0 { // a new grant in place would prolong the hold
		t.release(ctx)
		return false
	}
	old := t.leadership.lock
	next, err := old.core.Regrant(ctx)
	if err != nil {
		r.client.terms.log.Debug("no new token in place; campaigning again", "path", old.Path(), "err", err)
		return false
	}
	t.leadership = &Leadership{lock: &Lock{old.session, next}}
	t.leadership.lock.reportGrant(r.opts.delay)
	t.setWon(next.Generation())
	return true
}

// call calls fn once. If the Watchdog expires, the error is an ErrStepDown, whatever fn returns.
func (r *leaderRun) call(ctx context.Context, t *term) (err error) {
	finish := r.beginCall(ctx, t)
	defer func() { err = finish(err) }() // also after a panic
	return r.fn(ctx, t.leadership)
}

// beginCall starts to watch a call of fn. finish takes the error of fn, and returns that of the call.
func (r *leaderRun) beginCall(ctx context.Context, t *term) (finish func(error) error) {
	began := time.Now()
	stopWatchdog := func() error { return nil }
	if w := t.leadership.watchdog; w != nil {
		stopWatchdog = w.Start(watchedCall{r, *t, began})
	}
	endWatch := t.watchStop(ctx)
	return func(err error) error {
		endWatch()
		if cause := stopWatchdog(); cause != nil {
			return explainExpiry(cause, err)
		}
		if isFailure(ctx, err) || t.leadership.hasFailedByStepDown(ctx) {
			r.noteFailure(*t, began)
		}
		return err
	}
}

// campaignObserved is campaignRepeatedly, and tells the observer about the run and its terms.
func (r *leaderRun) campaignObserved(ctx context.Context) error {
	observer, fn := r.client.terms.observer, r.fn
	if observer == nil || fn == nil {
		return r.campaignRepeatedly(ctx)
	}
	r.fn = func(ctx context.Context, l *Leadership) error {
		term := hook.Term{Path: l.lock.Path(), Generation: l.Sequencer().Generation, Watchdog: r.opts.watchdog}
		term.Leadership = session.ResignationOf(l.lock.core.WorkContext())
		return observer.Lead(ctx, term, func(ctx context.Context) error { return fn(ctx, l) })
	}
	return observer.RunLeader(ctx, r.path, func() error { return r.campaignRepeatedly(ctx) })
}
