package client

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// memberLink keeps a dialled Client's stream to one address.
type memberLink struct {
	cell    *Cell
	addr    string
	named   bool          // by a member of the cell, not by who dialled
	doubted chan struct{} // cap 1: the stream gave no answer, or somebody would have to wait behind something long
	ctx     context.Context
	cancel  context.CancelFunc

	// Guarded by Cell.mu.
	conn  *memberConn  // nil: none
	side  *memberConn  // for KeepAlives alone, beside conn; nil: none
	err   error        // why the last attempt failed, or why the stream broke
	fails int          // attempts that failed since the last stream
	later bool         // it is not the time to dial it; see queue
	past  bool         // the cell has no member here any more, and nobody answered when it said so
	of    cellIdentity // the cell whose majority calls this the address of a member, when nobody answered here
	met   cellIdentity // another cell that was found here, and logged
}

// memberConn is one stream to a member that has told who it is.
type memberConn struct {
	link     *memberLink
	addr     string
	stream   *transport.Stream
	since    time.Time // when it was connected
	attached wire.Attached
	cell     cellIdentity
	calls    chan struct{} // a place for each call that runs
	urgent   chan struct{} // the same for what must not wait behind those
	look     func()        // has the home looked at, because a call may end without an answer

	partChildren, partBytes atomic.Uint32 // how large a part the line carries in partTime; 0 = not known

	// Guarded by Cell.mu. A member may be home again and again on one stream, each time under a context of its own.
	asHome    context.Context // ends when it is home no longer, and with the stream; nil = it never was
	leave     context.CancelFunc
	unrenewed int // KeepAlives in a row that it failed to bring to the cell leader
}

// run connects, waits for the stream to break, and connects again, until the Client is closed or the cell has no member there.
func (l *memberLink) run() {
	r := l.cell
	pause := pace.Pause{Min: dialPauseMin, Max: dialPauseMax}
	for {
		turns, done := l.queue()
		began := time.Now()
		c, err := l.connect(turns)
		done()
		for next := c; next != nil; {
			if c != next {
				r.parted(l, c, err)
				c = next
			}
			r.joined(l, c)
			next = l.attend(c)
			c.stream.Fail(errReplaced) // if it still stands
			c.stream.Wait()
			err = c.stream.Reason()
		}
		r.parted(l, c, err)
		if l.ctx.Err() != nil {
			return
		}
		// Whoever accepts and closes at once must not be dialled in a circle.
		if c != nil && time.Since(began) > dialPauseMax {
			pause.Reset()
		}
		again := pause.Next()
		r.opts.Logger.Debug("not connected to a member", "addr", l.addr, "err", err, "retry", again)
		if !sleep(l.ctx, again, nil) {
			return
		}
	}
}

// sleep waits for d, or until wake is closed. It reports false if ctx has ended first.
func sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-time.After(d):
	case <-wake:
	case <-ctx.Done():
		return false
	}
	return true
}

// connect opens the stream and asks the member what the Client must know. See DialClient for turns.
func (l *memberLink) connect(turns *transport.Turns) (*memberConn, error) {
	r := l.cell
	s, err := r.transport.DialClient(l.ctx, l.addr, turns, r.pushed)
	if err != nil {
		return nil, impostor(err)
	}
	ctx, cancel := context.WithTimeout(l.ctx, attachTime)
	defer cancel()
	b, err := s.Call(ctx, wire.KindAttach, []byte(r.opts.Cell))
	var a wire.Attached
	if err == nil {
		a, err = wire.ParseAttached(b)
	}
	cell := cellIdentity{epoch: a.Epoch}
	if err == nil {
		cell.id, err = askCell(ctx, s)
	}
	if err != nil {
		s.Fail(err)
		s.Wait()
		return nil, err
	}
	return &memberConn{link: l, addr: l.addr, since: time.Now(), stream: s, attached: a, cell: cell, calls: make(chan struct{}, callsMax), urgent: make(chan struct{}, callsMax), look: r.glance}, nil
}

// unheard is how long a member may say that it is in contact after the cell has lost its majority: the leader needs up to one
// HeartbeatTimeout to notice, and then its followers up to two.
func (c *memberConn) unheard() time.Duration { return 3 * c.attached.Heartbeat }

// doubtful is how long a call waits before it has the home looked at, so that it can tell whether there was a majority when it ends
// with its ctx. A member that has no answer says so itself after AnswerTime. It reports false where there is no time for that.
func (c *memberConn) doubtful(ctx context.Context) (time.Duration, bool) {
	end, ok := ctx.Deadline()
	if !ok {
		return 0, false
	}
	left := time.Until(end)
	d := max(left/2, c.unheard()+glanceEvery)
	return d, d < min(left*7/8, wire.AnswerTime)
}

// askCell asks a member for the id of its cell, which members of the first release do not tell.
func askCell(ctx context.Context, s *transport.Stream) (id wire.CellID, err error) {
	b, err := s.Call(ctx, wire.KindCell, nil)
	switch {
	case errors.Is(err, transport.ErrNoHandler):
		return id, nil
	case err == nil && copy(id[:], b) < len(id):
		err = fmt.Errorf("%w: a cell's id of %d bytes", wire.ErrMessage, len(b))
	}
	return id, err
}

// impostor makes ErrPermission of what TLS says when one side does not belong to the cell of the other.
func impostor(err error) error {
	var authority x509.UnknownAuthorityError
	var invalid x509.CertificateInvalidError
	var alert *net.OpError
	refused := errors.As(err, &alert) && alert.Op == "remote error"
	switch {
	case errors.Is(err, transport.ErrCertified):
		return fmt.Errorf("%w: %w", fault.ErrPermission, err)
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return fmt.Errorf("%w: certificate expired, or of a clock that is wrong: that of the node there: %w", fault.ErrPermission, err)
	case refused && strings.Contains(alert.Err.Error(), "expired certificate"):
		return fmt.Errorf("%w: certificate expired, or of a clock that is wrong: that of this side: %w", fault.ErrPermission, err)
	case refused, errors.As(err, &authority), errors.As(err, &invalid):
		return fmt.Errorf("%w: other secret: the two sides do not trust each other; is Secret the same, or the authority of TLS? %w", fault.ErrPermission, err)
	}
	return err
}

// call sends a request and waits for the answer, until ctx ends, or until the member was silent for so long that it must be
// gone: then its stream is closed, so that another becomes home.
func (c *memberConn) call(ctx context.Context, k wire.Kind, payload []byte, patience time.Duration) ([]byte, error) {
	places := c.calls
	switch k {
	case wire.KindUrgent, wire.KindRenew, wire.KindManage:
		places = c.urgent
	case wire.KindContact, wire.KindTrack, wire.KindNext, wire.KindCacheRenew, wire.KindCachePoll:
		places = nil
	}
	if places != nil {
		select {
		case places <- struct{}{}:
			defer func() { <-places }()
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", transport.ErrNotSent, ctx.Err())
		case <-c.stream.Life().Done():
			return nil, fmt.Errorf("%w: %w", transport.ErrNotSent, c.stream.Reason())
		}
	}
	var look func()
	var after time.Duration
	if places != nil {
		if d, ok := c.doubtful(ctx); ok {
			look, after = c.look, d
		}
	}
	b, err := c.stream.CallWithin(ctx, patience, after, look, k, payload)
	if errors.Is(err, transport.ErrSilent) {
		if patience >= wire.CallTime { // and not just slow to say whether it is in contact
			c.stream.Fail(err)
		}
		err = fmt.Errorf("%s: %w", c.addr, err)
	}
	return b, err
}

// ask sends one call to m and decodes the answer. If the answer cannot be decoded, the stream is closed.
func ask[T any](ctx context.Context, m *memberConn, k wire.Kind, payload []byte, patience time.Duration, parse func([]byte) (T, error)) (v T, err error) {
	b, err := m.call(ctx, k, payload, patience)
	if err != nil {
		return v, err
	}
	if v, err = parse(b); err != nil {
		m.stream.Fail(err)
	}
	return v, err
}

// joined takes a stream that was opened.
func (r *Cell) joined(l *memberLink, c *memberConn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l.conn, l.err, l.fails = c, nil, 0
	if r.mu.home == nil {
		r.mu.apart = time.Now()
	}
	if r.mu.home == nil || !r.mu.inContact || !r.ours(c) {
		life.Wake(r.look)
	}
	r.gather()
	r.change()
}

// parted notes that there is no stream, c being the one that broke, if there was one.
func (r *Cell) parted(l *memberLink, c *memberConn, err error) {
	r.mu.Lock()
	side := l.side
	l.conn, l.side, l.err = nil, nil, err
	l.fails++
	if c != nil && r.mu.home == c {
		r.vacate()
		life.Wake(r.look)
	}
	home, learns := r.mu.home, l.learns()
	r.change()
	r.mu.Unlock()
	if home != nil && learns {
		r.inquire(home)
	}
	if side != nil {
		side.stream.Fail(errNotNeeded)
	}
}

// vacate leaves the Client without a home. Called with mu held.
func (r *Cell) vacate() {
	if r.mu.home != nil {
		r.mu.home.leave()
		r.mu.home, r.mu.silent = nil, false
	}
}

// asHome gives the context of a member as the home that it is, or was last.
func (r *Cell) asHome(c *memberConn) context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	return c.asHome
}

// change is called with mu held.
func (r *Cell) change() {
	close(r.mu.changed)
	r.mu.changed = make(chan struct{})
}

// home gives the member to which calls go, nil if there is none, and what is closed when that may have changed.
func (r *Cell) home() (*memberConn, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.mu.home; c != nil && c.stream.Life().Err() == nil {
		return c, r.mu.changed
	}
	return nil, r.mu.changed
}

// doubt has the home looked at: it gave no answer. One that is known not to be in contact is looked at anyway, from time to
// time: thousands of clients whose every attempt made them ask all members would keep a busy cell from its election.
func (r *Cell) doubt() {
	r.mu.Lock()
	inContact := r.mu.inContact
	r.mu.Unlock()
	if inContact {
		life.Wake(r.look)
	}
}

// glance is doubt for calls that may yet be answered, however many those are.
func (r *Cell) glance() {
	r.mu.Lock()
	lately := time.Since(r.mu.quorate) < glanceEvery
	r.mu.Unlock()
	if !lately {
		r.doubt()
	}
}

// steer chooses the home: it keeps one that is in contact with a cell leader, and else takes the first of the others that
// says so, which is the nearest. Where none is in contact, calls wait at one that can be reached.
func (r *Cell) steer() {
	pause := pace.Pause{Min: steerPauseMin, Max: steerPauseMax}
	for {
		var again <-chan time.Time
		if r.choose() {
			pause.Reset()
		} else {
			again = time.After(pause.Next())
		}
		select {
		case <-r.look:
		case <-again:
		case <-r.ctx.Done():
			return
		}
	}
}

// choose looks once. It reports whether the home is in contact, or nobody can be asked.
func (r *Cell) choose() bool {
	r.follow()
	r.mu.Lock()
	home := r.mu.home
	others := slices.DeleteFunc(r.members(), func(c *memberConn) bool { return c == home })
	r.mu.Unlock()
	if home != nil {
		inContact, answered := r.inContact(r.ctx, home)
		r.mu.Lock()
		if r.mu.home == home {
			if silent := !inContact && !answered; r.mu.inContact != inContact || r.mu.silent != silent {
				r.mu.inContact, r.mu.silent, r.mu.apart = inContact, silent, time.Now()
				r.change() // addresses that were left for later may be needed now
			}
		}
		if inContact {
			home.unrenewed = 0
		}
		r.mu.Unlock()
		if inContact {
			return true
		}
		if r.alone() {
			life.Wake(home.link.doubted)
		}
	}
	if len(others) == 0 {
		return home == nil
	}
	type outcome struct {
		c                   *memberConn
		inContact, answered bool
	}
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	outcomes := make(chan outcome, len(others))
	for _, c := range others {
		if !r.TryGo(func() {
			inContact, answered := r.inContact(ctx, c)
			outcomes <- outcome{c, inContact, answered}
		}) {
			return false
		}
	}
	var apart []*memberConn
	for range others {
		o := <-outcomes
		if o.inContact && r.adopt(o.c, true) {
			return true
		}
		if o.answered {
			apart = append(apart, o.c)
		}
	}
	if c, _ := r.home(); c == nil { // wait at one that can be reached
		for _, c := range append(apart, home) {
			if c != nil && r.adopt(c, false) {
				break
			}
		}
	}
	return false
}

// inContact asks a member whether it is in contact with a cell leader, and tells whether it answered.
func (r *Cell) inContact(ctx context.Context, c *memberConn) (inContact, answered bool) {
	asked := time.Now()
	t, err := ask(ctx, c, wire.KindContact, nil, contactTime, wire.ParseContact)
	if err != nil {
		if answered = answerIn(err) != nil; !answered && ctx.Err() == nil {
			life.Wake(c.link.doubted)
		}
		return false, answered
	}
	if !t.InContact {
		return false, true
	}
	r.mu.Lock()
	r.mu.quorate = asked
	r.mu.took = 3 * time.Since(asked) // to the member, to the leader, to a majority
	r.mu.Unlock()
	return true, true
}

// adopt makes c the home, and reports whether it is. Before calls go there it is told of the sessions, so that no grant is
// missed from then on; then whoever waits looks after what was missed until then. From before the sessions are counted
// there is no home, so that nobody begins to wait elsewhere under one that c does not hear of.
//
// A member that refuses is busy, and left alone for a while. Its stream stays: calls from an earlier time may run there.
func (r *Cell) adopt(c *memberConn, inContact bool) bool {
	owner := *r.owner.Load()
	r.mu.Lock()
	r.vacate()
	r.mu.Unlock()
	for _, part := range wire.SplitKeepAlive(wire.KeepAlive{Sessions: owner.Sessions()}) {
		if _, err := c.call(r.ctx, wire.KindTrack, wire.AppendKeepAlive(nil, &part), wire.CallTime); err != nil {
			r.opts.Logger.Debug("a member does not take this client", "addr", c.addr, "err", err)
			return false
		}
	}
	r.mu.Lock()
	live := r.ours(c) && c.stream.Life().Err() == nil
	if live {
		r.mu.home, r.mu.inContact, r.mu.silent, r.mu.apart = c, inContact, false, time.Now()
		c.asHome, c.leave = context.WithCancel(c.stream.Life())
		r.gather()
	}
	r.change()
	r.mu.Unlock()
	owner.Review()
	return live
}

// beginAnew ends the sessions of earlier epochs: the cell was restored or recovered, and knows nothing of them.
func (r *Cell) beginAnew(epoch uint64) {
	if owner := r.owner.Load(); owner != nil {
		(*owner).NewEpoch(epoch)
	}
}

// pushed takes what a member tells of its own accord. It runs on the reader of the stream.
func (r *Cell) pushed(kind byte, payload []byte) {
	owner := r.owner.Load()
	if owner == nil {
		return // nothing of ours can have happened
	}
	switch kind {
	case wire.PushOwner:
		if o, err := wire.ParseOwner(payload); err == nil {
			(*owner).Told(o)
		}
	case wire.PushEnded:
		if id, err := wire.ParseNumber(payload); err == nil {
			(*owner).Ended(id)
		}
	case wire.PushReview:
		(*owner).Review()
	}
}
