package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// The way of a dialled client's call through its member:
//
//	transport.Stream       the goroutine of the client's stream
//	  conn.Call              a goroutine of its own, one of a bounded number
//	    screen.admits          the command is looked at: a client is not trusted
//	    member.Node.Propose    as for the node's own callers, but for wire.AnswerTime at most
//	    member.Node.Query      the same
//
// and of what happens in the cell to the client:
//
//	chubby.fsm             raft's FSM goroutine
//	  Clients.Happened       finds the streams of the sessions concerned
//	    Stream.Push            into their buffers; a stream whose buffer is full is closed

const (
	watchBytes  = 64 << 10 // what one answer to a watch gathers
	maxTellings = 64       // answers to the watches of one client that are encoded at a time
	maxSessions = 16384    // sessions of which one client is told
	maxRenewals = 8        // KeepAlives of one client that run at a time; it sends one after the other
	anonymous   = "client" // the principal of a client without a certificate
)

var errSessions = fmt.Errorf("%w: %d sessions of one client", fault.ErrOverloaded, maxSessions)

// Config is what the dialled clients of a node are served by.
type Config struct {
	Member    Member
	Cell      string // its name
	Limits    rule.Limits
	Heartbeat time.Duration
	TLS       bool // clients prove their names by certificates
	Operators []string
	BackedUp  func() // is told when a client has got a whole backup
}

// Clients are the dialled clients of this node.
type Clients struct {
	Config
	relay relay
	count atomic.Int64 // sessions that somebody is told of
	lists *longLists

	mu struct {
		sync.RWMutex
		conns    map[*conn]struct{}
		sessions map[uint64][]*conn // whom to tell of a session: more than one while its client moves
	}
}

// New serves none so far.
func New(c Config) *Clients {
	g := &Clients{Config: c, relay: relay{node: c.Member}, lists: newLongLists()}
	g.mu.conns = make(map[*conn]struct{})
	g.mu.sessions = make(map[uint64][]*conn)
	return g
}

// conn is one stream of one dialled client.
type conn struct {
	clients  *Clients
	node     Member
	stream   *transport.Stream
	screen   screen
	level    uint32 // its feature level
	operator bool   // it may change the cell
	who      string // to whom its long lists count, with those of other streams: the principal, or the host if it proves none

	attached atomic.Bool     // it has named the cell
	renewals atomic.Int32    // KeepAlives that run
	cursors  cursors         // its watches, lists and backups
	sessions map[uint64]bool // it is told of these; under clients.mu
	telling  chan struct{}   // cap maxTellings: answers to its watches that are on their way
}

var _ transport.ClientHandler = (*conn)(nil)

// Principal returns the name that a dialled client has proved.
func (g *Clients) Principal(from transport.PeerInfo) string {
	if g.TLS && len(from.Names) > 0 {
		return from.Names[0]
	}
	return anonymous
}

// Admit takes a stream that was let in.
func (g *Clients) Admit(s *transport.Stream) (transport.ClientHandler, error) {
	principal, who := g.Principal(s.Other()), s.Host()
	if g.TLS && len(s.Other().Names) > 0 {
		who = principal
	}
	if err := rule.CheckName(principal); err != nil {
		return nil, fmt.Errorf("%w: the first name of the certificate, %q: %w", fault.ErrPermission, principal, err)
	}
	c := &conn{
		clients: g, node: g.Member, stream: s, who: who, sessions: make(map[uint64]bool), telling: make(chan struct{}, maxTellings),
		screen: screen{principal: principal, cell: g.Cell, limits: g.Limits},
	}
	c.level, c.operator = s.Other().Level, g.operates(s, principal)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.conns[c] = struct{}{}
	return c, nil
}

func (c *conn) Leave() {
	c.cursors.endAll()
	g := c.clients
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.mu.conns, c)
	for id := range c.sessions {
		g.untrack(c, id)
	}
}

// untrack is called with g.mu held.
func (g *Clients) untrack(c *conn, id uint64) {
	delete(c.sessions, id)
	list := g.mu.sessions[id]
	if i := slices.Index(list, c); i >= 0 {
		list = slices.Concat(list[:i], list[i+1:])
		g.count.Add(-1)
	}
	if len(list) == 0 {
		delete(g.mu.sessions, id)
	} else {
		g.mu.sessions[id] = list
	}
}

// track has the client told of what happens to sessions. It comes before whatever the client wants to be told of: what is
// offered afterwards is applied here afterwards.
func (c *conn) track(ids ...uint64) error {
	g := c.clients
	g.mu.RLock()
	fresh := slices.ContainsFunc(ids, func(id uint64) bool { return !c.sessions[id] })
	g.mu.RUnlock()
	if !fresh {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, here := g.mu.conns[c]; !here {
		return fault.ErrClosed
	}
	// A session that is not known here yet is judged when it is (see opened). That comes after this: the state has it before
	// opened is told, which needs mu.
	root := c.node.Root()
	for _, id := range ids {
		if v, ok := root.Session(id); ok && v.Principal != c.screen.principal {
			return fmt.Errorf("%w: session %d is not %q's", fault.ErrPermission, id, c.screen.principal)
		}
	}
	for _, id := range ids {
		if c.sessions[id] {
			continue
		}
		if len(c.sessions) >= maxSessions {
			return errSessions
		}
		c.sessions[id] = true
		g.mu.sessions[id] = append(g.mu.sessions[id], c)
		g.count.Add(1)
	}
	return nil
}

// Happened tells clients what the state machine did to their sessions and waiters. The fsm calls it after each batch; it
// never blocks.
func (g *Clients) Happened(events []state.Event) {
	if g.count.Load() == 0 {
		return
	}
	// Ended sessions first: their locks were released with them, and what they tell is that the session ended.
	for i := range events {
		switch e := &events[i]; e.Kind {
		case state.SessionOpened:
			g.opened(e.Session)
		case state.SessionEnded:
			g.ended(e.Session)
		}
	}
	for i := range events {
		e := &events[i]
		o := wire.Owner{Session: e.Session, Seq: e.Seq, Generation: e.Generation}
		switch e.Kind {
		case state.LockAcquired:
			o.Kind = wire.OwnerGranted
		case state.LockRefused:
			o.Kind = wire.OwnerRefused
		case state.LockReleased:
			o.Kind = wire.OwnerReleased
		default:
			continue
		}
		for _, c := range g.told(e.Session) {
			c.stream.Push(wire.PushOwner, func(b []byte) []byte { return wire.AppendOwner(b, &o) })
		}
	}
}

// told gives those who are told of a session. The list is never changed in place.
func (g *Clients) told(session uint64) []*conn {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.mu.sessions[session]
}

// opened judges those who asked to be told of a session before it was known here: a client that guesses the id of another's
// hears nothing. It is the first thing that happens to a session. One that has ended since is nobody's; its client learns
// that from its next KeepAlive.
func (g *Clients) opened(session uint64) {
	conns := g.told(session)
	if len(conns) == 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range conns {
		g.judge(c, session, true)
	}
}

// judge ends the telling of a session that is not the client's. gone says that one that is unknown has ended. Called with
// mu held.
func (g *Clients) judge(c *conn, session uint64, gone bool) {
	v, ok := g.Member.Root().Session(session)
	if c.sessions[session] && (ok && v.Principal != c.screen.principal || !ok && gone) {
		g.untrack(c, session)
	}
}

// ended tells of the end of a session, the last thing that happens to it.
func (g *Clients) ended(session uint64) {
	conns := g.told(session)
	for _, c := range conns {
		c.stream.Push(wire.PushEnded, func(b []byte) []byte { return wire.AppendNumber(b, session) })
	}
	if len(conns) == 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range conns {
		g.untrack(c, session)
	}
}

// Jumped is called by the fsm when a state came without its events: clients look after their waiters themselves.
func (g *Clients) Jumped() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for c := range g.mu.conns {
		for id := range c.sessions {
			g.judge(c, id, false)
		}
		if len(c.sessions) > 0 {
			c.stream.Push(wire.PushReview, func(b []byte) []byte { return b })
		}
	}
}

// Call is the member's side of everything that a dialled client asks.
func (c *conn) Call(ctx context.Context, k wire.Kind, payload []byte, send func(context.Context, []byte) error) error {
	if dir, entries := c.longList(k, payload); dir != "" {
		return c.sendLongList(ctx, dir, entries, k, payload, send)
	}
	b, err := c.answer(ctx, k, payload)
	if err != nil {
		return err
	}
	if k == wire.KindNext {
		defer func() { <-c.telling }() // watchSource.next has taken a place
	}
	return send(ctx, b)
}

// answer gives the answer to one call.
func (c *conn) answer(ctx context.Context, k wire.Kind, payload []byte) ([]byte, error) {
	select {
	case <-c.node.Running():
	default:
		return nil, transport.ErrNotFounded
	}
	if k != wire.KindAttach && !c.attached.Load() {
		return nil, fmt.Errorf("%w: a client names its cell first", fault.ErrWrongCell)
	}
	switch k {
	case wire.KindAttach:
		return c.attach(payload)
	case wire.KindCell:
		id := c.stream.Cell()
		return id[:], nil
	case wire.KindContact:
		contact := c.node.LeaderContact()
		return wire.AppendContact(nil, &contact), nil
	case wire.KindPropose, wire.KindUrgent:
		return c.propose(ctx, payload, k == wire.KindUrgent)
	case wire.KindEstablish:
		return serve(ctx, payload, wire.ParseOpening, c.establish)
	case wire.KindRenew, wire.KindTrack:
		return c.renew(ctx, payload, k == wire.KindTrack)
	case wire.KindQuery:
		return serve(ctx, payload, wire.ParseQuery, c.query)
	case wire.KindPeek:
		return serve(ctx, payload, wire.ParsePeek, c.peek)
	case wire.KindList:
		return serve(ctx, payload, wire.ParseListCall, c.list)
	case wire.KindMore:
		return serve(ctx, payload, wire.ParseMoreCall, c.more)
	case wire.KindWatch:
		return serve(ctx, payload, wire.ParseWatchCall, c.watch)
	case wire.KindNext:
		return serve(ctx, payload, wire.ParseNumber, func(ctx context.Context, number uint64) ([]byte, error) {
			return c.cursors.next(ctx, watchCursors, partCall{number: number})
		})
	case wire.KindEnd:
		return serve(ctx, payload, wire.ParseNumber, func(_ context.Context, number uint64) ([]byte, error) {
			c.cursors.end(number)
			return nil, nil
		})
	case wire.KindCacheFill, wire.KindCacheRenew, wire.KindCachePoll:
		return c.cached(ctx, k, payload)
	case wire.KindLocks:
		return serve(ctx, payload, wire.ParseLocksCall, c.locks)
	case wire.KindManage:
		return serve(ctx, payload, wire.KindManage.ParseMemberCall, c.manage)
	case wire.KindBackup:
		return serve(ctx, payload, wire.ParseBackupCall, c.backup)
	}
	return nil, fmt.Errorf("%w: kind %d", transport.ErrNoHandler, k)
}

// serve decodes a call and gives it to its handler.
func serve[T any](ctx context.Context, payload []byte, parse func([]byte) (T, error), handle func(context.Context, T) ([]byte, error)) ([]byte, error) {
	call, err := parse(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	return handle(ctx, call)
}

func (c *conn) attach(name []byte) ([]byte, error) {
	n := c.node
	if string(name) != c.clients.Cell {
		return nil, fmt.Errorf("%w: this is cell %q, not %q", fault.ErrWrongCell, c.clients.Cell, name)
	}
	c.attached.Store(true)
	l := c.clients.Limits
	return wire.AppendAttached(nil, &wire.Attached{
		Contact: n.LeaderContact(), Epoch: n.Root().Epoch(), Principal: c.screen.principal, Heartbeat: c.clients.Heartbeat,
		ValueBytes: uint32(l.ValueBytes), PathBytes: uint32(l.PathBytes), Depth: uint32(l.Depth),
	}), nil
}

// propose makes one attempt. What the client is told is a wire.Outcome.
func (c *conn) propose(ctx context.Context, raw []byte, urgent bool) ([]byte, error) {
	session, err := c.screen.admits(raw)
	if err != nil {
		return nil, err
	}
	if err := c.track(session); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	// Overload does not stop what is urgent, so that is for the member to say.
	r, err := c.node.ProposeCounted(ctx, raw, urgent && command.Frees(raw))
	return appendOutcome(&r, err)
}

// appendOutcome tells a client what became of an attempt. An error is for what no other attempt would change.
func appendOutcome(r *command.Result, err error) ([]byte, error) {
	s := wire.Applied
	switch {
	case err == nil:
	case errors.Is(err, fault.ErrUncertain):
		s = wire.Unknown
	case errors.Is(err, fault.ErrOverloaded):
		s = wire.Overloaded
	case errors.Is(err, fault.ErrNoSpace):
		s = wire.NoSpace
	case errors.Is(err, fault.ErrConflict): // the cell's feature level is too low for it
		return nil, err
	default:
		s = wire.Refused
	}
	return wire.AppendOutcome(make([]byte, 0, 64), s, r), nil
}

// establish opens a session for the client, under an id of this node's slot.
func (c *conn) establish(ctx context.Context, o wire.Opening) ([]byte, error) {
	if o.Name != "" {
		if err := rule.CheckName(o.Name); err != nil {
			return nil, fmt.Errorf("%w: the session's name: %w", fault.ErrBadOptions, err)
		}
	}
	if o.Lease > uint64(rule.LeaseMax.Milliseconds()) || o.Grace > uint64(rule.GraceMax.Milliseconds()) {
		return nil, fmt.Errorf("%w: a lease of %d ms, a grace period of %d ms", fault.ErrBadOptions, o.Lease, o.Grace)
	}
	if err := rule.CheckLease("SessionLease", time.Duration(o.Lease)*time.Millisecond, time.Duration(o.Grace)*time.Millisecond, c.clients.Heartbeat); err != nil {
		return nil, err
	}
	c.clients.mu.RLock()
	crowded := len(c.sessions) >= maxSessions
	c.clients.mu.RUnlock()
	if crowded {
		return nil, errSessions
	}
	ctx, cancel := context.WithTimeout(ctx, wire.EstablishTime)
	defer cancel()
	e, err := c.node.Establish(ctx, &command.Command{
		Kind: command.KindOpenSession, Principal: c.screen.principal, Name: o.Name, Lease: o.Lease, Grace: o.Grace, Caching: o.Caching,
	})
	if err != nil {
		return nil, err
	}
	if err := c.track(e.ID); err != nil {
		return nil, err // the session has nothing and ends with its lease
	}
	return wire.AppendOpened(nil, &wire.Opened{Session: e.ID, Revision: e.Revision}), nil
}

// renew relays a KeepAlive to the cell leader, who alone can promise something. With tell alone, it only has the client
// told of its sessions.
func (c *conn) renew(ctx context.Context, payload []byte, tell bool) ([]byte, error) {
	// One client must not delay the KeepAlives of the others, which travel with its own.
	if len(payload) > wire.MaxControlPayload {
		return nil, fmt.Errorf("%w: a KeepAlive of %d bytes, at most %d", fault.ErrTooLarge, len(payload), wire.MaxControlPayload)
	}
	defer c.renewals.Add(-1)
	if c.renewals.Add(1) > maxRenewals {
		return nil, fmt.Errorf("%w: %d KeepAlives of one client", fault.ErrOverloaded, maxRenewals)
	}
	k, err := wire.ParseKeepAlive(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	if err := c.track(k.Sessions...); err != nil {
		return nil, err
	}
	if tell {
		return nil, nil
	}
	for _, h := range k.Holds {
		if len(h.Path) > rule.PathMax { // whatever this member's limits are: it may have been locked through another
			return nil, rule.TooLarge("the path of a lock", len(h.Path), rule.PathMax)
		}
		if err := c.track(h.Session); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	return c.clients.relay.renew(ctx, k)
}

func (c *conn) query(ctx context.Context, q wire.Query) ([]byte, error) {
	if err := c.screen.query(&q); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	a, err := c.node.Query(ctx, q)
	if err != nil {
		return nil, err
	}
	if q.Kind == wire.QueryGrant { // what becomes of a session is for its client to know
		if v, ok := c.node.Root().Session(q.Session); ok && v.Principal != c.screen.principal {
			return nil, fmt.Errorf("%w: session %d is not %q's", fault.ErrPermission, q.Session, c.screen.principal)
		}
	}
	a.For(c.level)
	return wire.AppendAnswer(nil, &a), nil
}

func (c *conn) peek(ctx context.Context, p wire.Peek) ([]byte, error) {
	if err := c.screen.query(&p.Query); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, wire.AnswerTime)
	defer cancel()
	a, age, err := c.node.Peek(ctx, p.Query, p.Seen)
	if err != nil {
		return nil, err
	}
	a.For(c.level)
	return wire.AppendPeeked(nil, &wire.Peeked{Age: age, Answer: a}), nil
}

// cached passes on what a client that caches asks of the cell leader.
func (c *conn) cached(ctx context.Context, k wire.Kind, payload []byte) ([]byte, error) {
	call, err := wire.ParseCacheCall(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", fault.ErrBadOptions, err)
	}
	if k == wire.KindCacheFill {
		if err := c.screen.form(call.Path, true); err != nil {
			return nil, err
		}
	}
	a, err := c.node.ServeCache(ctx, c.screen.principal, k, &call)
	if err != nil {
		return nil, err
	}
	a.Answer.For(c.level)
	return wire.AppendCacheAnswer(nil, a), nil
}
