package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/base/clock"
	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/transport"
)

// Cell is the cell of a dialled Client: one stream to each member, one of which is home.
//
// Goroutines: one for each address, which dials and waits for the stream to break (memberLink.run); two for each stream;
// one that chooses the home (steer); the Client's keeper. All are the transport's, which Close closes last.
type Cell struct {
	opts      Config
	transport *transport.Transport
	clock     clock.Clock
	owner     atomic.Pointer[Owner] // nil until a majority has answered
	principal string                // of the Client; set before owner
	numbers   atomic.Uint64         // the last number that was given to a watch, a list or a backup
	learning  atomic.Bool           // a member is asked for the others

	// ctx ends when the Client's own goroutines must, after halt is closed, which is when calls must.
	ctx    context.Context
	cancel context.CancelFunc
	halt   chan struct{}
	done   chan struct{}   // closed when Close is through
	look   chan struct{}   // cap 1: the home is in doubt, or there is none
	turns  transport.Turns // attempts to reach any member

	mu struct {
		sync.Mutex
		links     []*memberLink      // never changed in place
		cell      cellIdentity       // the one that the Client belongs to
		home      *memberConn        // nil: none
		inContact bool               // home was in contact with a cell leader when it was last asked
		silent    bool               // home gave no answer when it was last asked
		apart     time.Time          // when inContact or silent changed, or when there was a member again
		quorate   time.Time          // when a member was last asked that said so; there was a majority shortly before
		cutOff    time.Time          // when there was no member at all last
		dials     int                // attempts to connect that are under way
		dialled   time.Time          // when the last of them began
		took      time.Duration      // about what a call needs that waits for a majority
		changed   chan struct{}      // closed and replaced when home or a link changes
		company   context.Context    // ends, and is replaced, when there is another member that could renew sessions
		gathered  context.CancelFunc // of company
		closing   bool
	}
}

var _ cell.Cell = (*Cell)(nil)

const (
	contactTime   = time.Second           // for an answer whether a member is in contact
	glanceEvery   = 50 * time.Millisecond // between such questions for calls that are not answered yet
	attachTime    = 20 * time.Second      // long, because a handshake would have to be made again
	tryPauseMin   = 2 * time.Millisecond  // between attempts of one call; doubling
	tryPauseMax   = time.Second
	dialPauseMin  = 10 * time.Millisecond // between attempts to connect; doubling
	dialPauseMax  = 2 * time.Second
	steerPauseMin = 100 * time.Millisecond // between looks for a member that is in contact; doubling
	steerPauseMax = 2 * time.Second
	callsMax      = 1024 // of one stream, and as many urgent ones; below what a member allows, which ends calls after their answers
)

// errNoMember means that there was no home for a while.
var errNoMember = errors.New("there was nobody to ask")

// Config is what a dialled cell works by. Fields that chubby.DialOptions has too are explained there.
type Config struct {
	Addrs      []string
	Cell       string
	MaxRetries int
	Network    interface {
		Listen(ctx context.Context, addr string) (net.Listener, error)
		Dial(ctx context.Context, addr string) (net.Conn, error)
	}
	Security *transport.Security
	Clock    clock.Clock
	Logger   *slog.Logger
	Calls    *pace.Calls // those of the Client that are on their way
	// Allows says whether a member may be dialled at an address that the cell tells; nil = wherever it is.
	Allows func(addr string) bool
}

// Owner is the Client that uses the cell. Nothing here blocks but EndSessions.
type Owner interface {
	Sessions() []uint64    // those that live
	Lease() time.Duration  // the shortest of theirs; 0 = there are none
	Ended(session uint64)  // the cell has ended one
	Told(o wire.Owner)     // what became of a Lock command
	Review()               // what became of others may have been missed
	Waits() bool           // for what becomes of some
	NewEpoch(epoch uint64) // the cell was restored or recovered
	Saw(revision uint64)   // something of that revision was answered
	EndSessions()          // in the cell too, as far as that can be reached soon
	Halt()                 // here
}

// New begins to connect.
func New(o Config) (*Cell, error) {
	r := &Cell{opts: o, clock: o.Clock, halt: make(chan struct{}), done: make(chan struct{}), look: make(chan struct{}, 1)}
	r.mu.changed = make(chan struct{})
	t, err := transport.New(transport.Config{Network: o.Network, Security: o.Security, Level: level.Release, Logger: o.Logger})
	if err != nil {
		return nil, err
	}
	r.transport = t
	r.ctx, r.cancel = context.WithCancel(t.Life())
	r.mu.company, r.mu.gathered = context.WithCancel(r.ctx)
	for _, addr := range o.Addrs {
		r.mu.links = append(r.mu.links, r.newLink(addr, false))
	}
	for _, l := range r.mu.links {
		t.TryGo(l.run)
	}
	return r, nil
}

// Meet waits until a majority of the addresses leads to one cell, and gives what a member tells of it. When all were tried in vain
// but some, a member there is asked for the others.
func (r *Cell) Meet(ctx context.Context) (wire.Attached, error) {
	for inquiries := 0; ; {
		_, changed := r.home() // before anything is looked at, so that no news is missed
		r.follow()
		r.mu.Lock()
		members, lacks, split := r.members(), r.lacks(), r.split()
		_, votes := r.poll()
		majority, all := r.majority(), len(r.mu.links)
		open := 0 // addresses that may yet lead there too
		var refused error
		var witness *memberConn // who may know where the others are
		tried := 0
		for _, l := range r.mu.links {
			if l.open() {
				witness = l.conn
			}
			if l.open() || l.fails > 0 {
				tried++
			}
			switch {
			case l.conn != nil:
			case errors.Is(l.err, fault.ErrWrongCell), errors.Is(l.err, fault.ErrPermission): // it will not answer otherwise
				refused = l.lack()
			case r.opts.MaxRetries == 0 || l.fails <= r.opts.MaxRetries:
				open++
			}
		}
		r.mu.Unlock()
		if len(members) > 0 {
			return members[0].attached, nil
		}
		why := refused
		if why == nil {
			why = split
		}
		if votes+open < majority && why != nil {
			return wire.Attached{}, why
		}
		if witness != nil && tried == all && r.inquire(witness) {
			inquiries++
		}
		if votes+open >= majority || inquiries == 1 && r.learning.Load() {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				lacks = append(lacks, ctx.Err())
			}
		}
		return wire.Attached{}, fmt.Errorf("%w: %d of %d members answered: %w", fault.ErrNoQuorum, votes, all, errors.Join(lacks...))
	}
}

// Serve begins to carry the calls of its owner.
func (r *Cell) Serve(owner Owner, principal string) {
	r.principal = principal
	r.owner.Store(&owner)
	r.transport.TryGo(r.steer)
}

// verdict is what came of one attempt of a call.
type verdict struct {
	done    bool  // err is what the call returns, with ErrUncertain if an attempt may have taken effect
	offered bool  // the attempt may have taken effect, or may yet
	refused bool  // for want of room: err is what the call returns, unless an earlier attempt may have taken effect
	busy    bool  // the same for a call that does not end with it; it asks again however few attempts are allowed
	err     error // nil if done, or why there is no answer
}

// patientIf keeps overload from ending a call if patient is true: the caller has waited for long and would lose its place, or a
// lock would stay with nobody.
func (v verdict) patientIf(patient bool) verdict {
	if patient && v.refused && errors.Is(v.err, fault.ErrOverloaded) {
		v.refused, v.busy = false, true
	}
	return v
}

// try makes attempts at the home, whichever it is by then, until one settles the call. ctx, lost (see cell.propose),
// retries unless they are 0, and Close end it before that.
func (r *Cell) try(ctx context.Context, lost <-chan struct{}, retries int, attempt func(c *memberConn, offered bool) verdict) error {
	if err := rule.Ended(ctx); err != nil {
		return err
	}
	began, offered := time.Now(), false
	fail := func(err error) error {
		if offered {
			err = fmt.Errorf("%w: %w", fault.ErrUncertain, err)
		}
		return err
	}
	// wait waits for news of the members, and no longer than d. It returns why the call ends instead.
	wait := func(changed <-chan struct{}, d time.Duration) error {
		t := time.NewTimer(d)
		defer t.Stop()
		select {
		case <-changed:
		case <-t.C:
		case <-ctx.Done():
			return fail(r.ExplainSince(began, ctx.Err()))
		case <-lost:
			return fail(r.LostCause())
		case <-r.halt:
			return fail(r.StopCause())
		}
		return nil
	}
	var last error
	pause := pace.Pause{Min: tryPauseMin, Max: tryPauseMax}
	for tries := 0; retries == 0 || tries <= retries; tries++ {
		home, changed := r.home()
		for until := time.Now().Add(tryPauseMax); home == nil && time.Now().Before(until); home, changed = r.home() {
			if err := wait(changed, time.Until(until)); err != nil { // not for long, most likely
				return err
			}
		}
		if home == nil {
			last = errNoMember
			continue
		}
		v := attempt(home, offered)
		offered = offered || v.offered
		switch {
		case v.done && v.err == nil:
			return nil
		case v.done, v.refused && !offered:
			return fail(v.err)
		case v.busy:
			tries--
		}
		last = v.err
		r.doubt()
		if err := wait(changed, pause.Next()); err != nil {
			return err
		}
	}
	return fail(r.Explain(fmt.Errorf("%d attempts, the last one: %w", retries+1, last)))
}

// A member that answers with one of these has not begun with the call.
var (
	// final are what every member says, again and again.
	final = [...]error{fault.ErrBadOptions, fault.ErrBadPath, fault.ErrTooLarge, fault.ErrPermission, fault.ErrConflict, fault.ErrLagged}
	// full are what passes, but not for whoever is already too many.
	full = [...]error{fault.ErrOverloaded, fault.ErrNoSpace}
	// elsewhere are what it says because it is not the one to ask now.
	elsewhere = [...]error{transport.ErrNotFounded, transport.ErrNoHandler, fault.ErrWrongCell, fault.ErrClosed, fault.ErrNoLeader, fault.ErrNoQuorum}
)

// faultVerdict judges an attempt that got an error instead of an answer. asks tells that it can have had no effect.
//
// Only the member's own word about this very call can make certain that it was not carried out. Everything else, a stream
// that breaks above all, says nothing about it, whatever the reason was: the command may be in the log by then. If that
// read as a refusal, the call's sequence number would go to the next command, which would get the answer of this one.
func faultVerdict(err error, asks bool) verdict {
	v := verdict{err: err}
	if errors.Is(err, transport.ErrNotSent) {
		return v
	}
	answer := answerIn(err)
	if answer == nil || errors.Is(answer, fault.ErrUncertain) {
		v.offered = !asks
		return v
	}
	is := func(what error) bool { return errors.Is(answer, what) }
	v.done = slices.ContainsFunc(final[:], is)
	v.refused = slices.ContainsFunc(full[:], is)
	v.offered = !asks && !v.done && !v.refused && !slices.ContainsFunc(elsewhere[:], is)
	return v
}

// readVerdict judges an attempt of a call that changes nothing.
func readVerdict(err error) verdict {
	if err == nil {
		return verdict{done: true}
	}
	return faultVerdict(err, true)
}

// answerIn gives the error that the member answered this very call with, nil if there is none. What is wrapped does not
// count: the reason why a stream broke may be the answer to another call.
func answerIn(err error) error {
	if answer, ok := err.(*transport.RemoteError); ok {
		return answer
	}
	return nil
}

func (r *Cell) Propose(ctx context.Context, raw []byte, urgent bool, lost <-chan struct{}) (result command.Result, err error) {
	if len(raw) > command.Max {
		return result, fmt.Errorf("%w: a command of %d bytes, at most %d", fault.ErrTooLarge, len(raw), command.Max)
	}
	kind, retries := wire.KindPropose, r.opts.MaxRetries
	if urgent {
		kind = wire.KindUrgent
		if lost != nil {
			retries = 0 // given up, it would leave a lock to nobody for as long as the session lives
		}
	}
	err = r.try(ctx, lost, retries, func(c *memberConn, offered bool) verdict {
		// A member of an older release could not read it. Nor could the cell use it while it has such a member.
		has := max(1, c.stream.Other().Level)
		if need := command.NeedsOf(raw, has); need > has {
			return verdict{done: true, err: level.Early(need)}
		}
		answer, err := c.call(ctx, kind, raw, wire.CallTime)
		if err != nil {
			return faultVerdict(err, false).patientIf(urgent) // room is kept for urgent commands, so this overload will pass
		}
		s, got, _, err := wire.ParseOutcome(answer)
		if err != nil {
			c.stream.Fail(err)
			return verdict{offered: true, err: err}
		}
		switch s {
		case wire.Applied:
			if got.Code == command.SessionExpired && offered {
				// An earlier copy may have been executed while the session lived.
				return verdict{done: true, err: fault.ErrSessionExpired}
			}
			result = got
			return verdict{done: true}
		case wire.Unknown:
			return verdict{offered: true, err: errNoAnswerYet}
		case wire.Overloaded:
			r.opts.Calls.Refuse()
			return verdict{refused: true, err: fault.ErrOverloaded}
		case wire.NoSpace:
			return verdict{refused: true, err: fault.ErrNoSpace}
		}
		return verdict{err: errNoAnswerYet}
	})
	return result, err
}

// errNoAnswerYet means that a member has no answer of the cell yet.
var errNoAnswerYet = errors.New("the cell has not answered yet")

func (r *Cell) Establish(ctx context.Context, c *command.Command) (e cell.Established, err error) {
	payload := wire.AppendOpening(nil, &wire.Opening{Name: c.Name, Lease: c.Lease, Grace: c.Grace, Caching: c.Caching})
	err = r.try(ctx, nil, r.opts.MaxRetries, func(m *memberConn, _ bool) verdict {
		// Each attempt asks for a session of its own, whose lease begins to count here. One that was opened although its
		// answer got lost ends by itself.
		sent := r.clock.Boot()
		o, err := ask(ctx, m, wire.KindEstablish, payload, wire.EstablishTime+wire.CallTime, wire.ParseOpened)
		if err != nil {
			return faultVerdict(err, false)
		}
		if !r.has(m) { // and its sessions have ended
			return verdict{offered: true, err: errLeft}
		}
		e = cell.Established{ID: o.Session, Epoch: m.attached.Epoch, Sent: sent, Revision: o.Revision}
		return verdict{done: true}
	})
	return e, err
}

func (r *Cell) Query(ctx context.Context, q wire.Query) (a wire.Answer, err error) {
	if s := q.Sequencer; s != (fence.Sequencer{}) && (s.Mode != fence.Exclusive && s.Mode != fence.Shared || len(s.Path) > rule.PathMax || len(s.Cell) > rule.NameMax) {
		q.Sequencer = fence.Sequencer{Mode: fence.Exclusive} // there is no such lock; and nothing holds this one either
	}
	if q.Kind == wire.QueryList {
		return r.list(ctx, q)
	}
	payload := wire.AppendQuery(nil, &q)
	err = r.try(ctx, nil, r.opts.MaxRetries, func(m *memberConn, _ bool) verdict {
		a, err = ask(ctx, m, wire.KindQuery, payload, wire.CallTime, wire.ParseAnswer)
		a.Epoch = m.attached.Epoch
		return readVerdict(err).patientIf(q.Kind == wire.QueryGrant)
	})
	return a, err
}

func (r *Cell) Peek(ctx context.Context, q wire.Query, seen uint64) (a wire.Answer, age time.Duration, err error) {
	payload := wire.AppendPeek(nil, &wire.Peek{Seen: seen, Query: q})
	asked := make(map[*memberConn]bool)
	err = r.try(ctx, nil, r.opts.MaxRetries, func(m *memberConn, _ bool) verdict {
		sent := r.clock.Boot()
		p, err := ask(ctx, m, wire.KindPeek, payload, wire.CallTime, wire.ParsePeeked)
		if err != nil {
			v := readVerdict(err).patientIf(q.Kind == wire.QueryLeader) // ObserveLeader asks this for as long as it runs
			// A member that has not caught up since its start says so, and so does this call if no other is better.
			v.done = v.done || errors.Is(err, fault.ErrNoLeader) && !errors.Is(err, context.DeadlineExceeded) && asked[m]
			asked[m] = true
			return v
		}
		// The member took its age after this was sent, so it is older now by no more than has passed since.
		a, age = p.Answer, p.Age+r.clock.Boot()-sent
		a.Epoch = m.attached.Epoch
		return verdict{done: true}
	})
	return a, age, err
}

func (r *Cell) PeekEntry(ctx context.Context, path string, seen uint64) (cell.Glimpse, error) {
	a, age, err := r.Peek(ctx, wire.Query{Kind: wire.QueryEntry, Path: path}, seen)
	if err == nil {
		err = rule.AnswerError(r.principal, &a)
	}
	return cell.Glimpse{Entry: a.Entry, Revision: a.Revision, Age: age}, err
}

func (r *Cell) TryGo(f func()) bool     { return r.transport.TryGo(f) }
func (r *Cell) Life() context.Context   { return r.ctx }
func (r *Cell) Halted() <-chan struct{} { return r.halt }
func (r *Cell) StopCause() error        { return fault.ErrClosed }

func (r *Cell) LostCause() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closing {
		return fault.ErrClosed
	}
	return fault.ErrSessionExpired
}

func (r *Cell) Explain(err error) error {
	return r.explain(err, func(*memberConn) bool { return false })
}

// ExplainSince adds nothing if there was a majority meanwhile: then the call waited for something else, such as the cache of another
// client.
func (r *Cell) ExplainSince(began time.Time, err error) error {
	return r.explain(err, func(home *memberConn) bool {
		return r.mu.quorate.Sub(began) >= home.unheard() || time.Since(began) < max(r.mu.took, home.attached.Heartbeat/4)
	})
}

// explain asks well whether there is a majority, as far as the call can know, if nothing else speaks against it. That is called with
// mu held.
func (r *Cell) explain(err error, well func(home *memberConn) bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch home := r.mu.home; {
	case home == nil:
		return fmt.Errorf("%w: %w: %w", fault.ErrNoLeader, r.absence(), err)
	case home.stream.Carries():
		return fmt.Errorf("the line to %s is busy with a long answer: %w", home.addr, err)
	case !r.mu.inContact:
		return fmt.Errorf("%w: %w", fault.ErrNoLeader, err)
	case well(home):
		return err
	}
	return fmt.Errorf("%w: %w", fault.ErrNoQuorum, err)
}

// Close ends the Client: its sessions first, for at most 2 s, so that others need not wait for their leases; then calls,
// then streams, and all goroutines are waited for.
func (r *Cell) Close() error {
	r.mu.Lock()
	first := !r.mu.closing
	r.mu.closing = true
	r.mu.Unlock()
	if !first {
		<-r.done
		return nil
	}
	defer close(r.done)
	owner := r.owner.Load()
	mortal, ok := r.opts.Network.(hook.Mortal)
	died := ok && mortal.Death() != hook.Alive // in a test
	if owner != nil && !died {
		(*owner).EndSessions()
	}
	close(r.halt)
	if owner != nil {
		(*owner).Halt()
	}
	r.cancel()
	return r.transport.Close()
}
