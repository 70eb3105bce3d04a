package member

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/watch"
	"github.com/chubbygo/chubby/internal/transport"
)

func (n *Node) Query(ctx context.Context, q wire.Query) (wire.Answer, error) {
	if n.keeps(&q) {
		if a, ok := n.local.entry(ctx, q.Path); ok {
			return a, nil
		}
	}
	root, err := n.Read(ctx)
	if err != nil {
		return wire.Answer{}, err
	}
	if q.Kind == wire.QueryHandle && root.Key() == "" {
		// The first handle of the cell. Whoever brings a key first gives it to the cell.
		c := command.Command{Kind: command.KindCellKey}
		rand.Read(c.Key[:])
		if _, err := n.ProposeCounted(ctx, command.Append(nil, &c), false); err != nil {
			return wire.Answer{}, err
		}
		if root, err = n.Read(ctx); err != nil {
			return wire.Answer{}, err
		}
	}
	return cell.Ask(root, q), nil
}

func (n *Node) Peek(ctx context.Context, q wire.Query, seen uint64) (wire.Answer, time.Duration, error) {
	root, age, err := n.recent(ctx, seen)
	if err != nil {
		return wire.Answer{}, 0, err
	}
	return cell.Ask(root, q), age, nil
}

func (n *Node) PeekEntry(ctx context.Context, path string, seen uint64) (cell.Glimpse, error) {
	root, age, err := n.recent(ctx, seen)
	if err != nil {
		return cell.Glimpse{}, err
	}
	if !root.Allowed(n.opts.ID, path, command.RightRead) {
		return cell.Glimpse{}, rule.PermissionError(n.opts.ID, path, command.RightRead)
	}
	g := cell.Glimpse{Revision: root.Revision(), Age: age}
	g.Entry, _ = root.Get(path)
	return g, nil
}

// recent gives the state in this node's memory, not older than revision seen, and how old it may be.
func (n *Node) recent(ctx context.Context, seen uint64) (*state.State, time.Duration, error) {
	if n.Stopped() {
		return nil, 0, n.StopCause()
	}
	// The age is taken before the root, which can only be newer.
	age, err := n.Age()
	if err != nil && seen > 0 {
		// Whoever asks has had an answer already, by a write or by another read, so the cell can be asked how far to be.
		asked := n.clock.Boot()
		if _, err = n.Read(ctx); err == nil {
			age = n.clock.Boot() - asked
		}
	}
	if err != nil {
		return nil, 0, err
	}
	pace.Yield()
	root := n.root.Load()
	if root.Revision() < seen {
		root, err = n.atRevision(ctx, seen)
	}
	return root, age, err
}

func (n *Node) Establish(ctx context.Context, c *command.Command) (cell.Established, error) {
	slot, err := n.slot(ctx)
	if err != nil {
		return cell.Established{}, err
	}
	c.Slot, c.Node = slot, string(n.server)
	if c.Nonce == [16]byte{} { // else it is OwnNonce
		rand.Read(c.Nonce[:])
	}
	for {
		if c.Session, err = n.ids.next(slot, time.Now()); err != nil {
			return cell.Established{}, err
		}
		// The lease counts from the first sending of this id: every copy of the command asks for the same promise.
		e := cell.Established{ID: c.Session, Epoch: n.epoch(), Sent: n.clock.Boot()}
		r, err := n.ProposeCounted(ctx, command.Append(nil, c), false)
		if err != nil {
			return cell.Established{}, err
		}
		switch r.Code {
		case command.OK:
			e.Revision = r.Revision
			return e, nil
		case command.SessionRefused:
			n.ids.raise(r.Floor) // ids up to there were used, by this clock before it went back or by a former run
		default:
			return cell.Established{}, rule.CodeError(r.Code)
		}
	}
}

// Renew waits for a cell leader rather than fail: whoever asks would ask again and again, and thousands of clients that do
// so keep a busy cell from its election.
func (n *Node) Renew(ctx context.Context, k *wire.KeepAlive) ([]byte, error) {
	to := n.proposer.route()
	for to.term == nil && to.server == "" {
		select {
		case <-to.changed:
		case <-n.Halted():
			return nil, n.StopCause()
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", fault.ErrNoLeader, ctx.Err())
		}
		to = n.proposer.route()
	}
	ctx, cancel := to.bound(ctx)
	defer cancel()
	if to.term != nil {
		return to.term.KeepAlive(ctx, k)
	}
	return n.transport.Call(ctx, to.server, wire.KindKeepAlive, wire.AppendKeepAlive(nil, k))
}

// ServeCache answers what a client that caches asks, or has the cell leader answer. Who passes it on has judged what principal may
// ask.
func (n *Node) ServeCache(ctx context.Context, principal string, k wire.Kind, c *wire.CacheCall) (*wire.CacheAnswer, error) {
	to := n.proposer.route()
	switch {
	case to.term != nil && !n.stalled():
		return to.term.Cache(ctx, principal, k, c)
	case to.term != nil || to.server == "":
		return nil, transport.ErrNotLeader
	}
	ctx, cancel := to.bound(ctx)
	defer cancel()
	call := wire.CachedCall{Principal: principal, Kind: k, CacheCall: *c}
	b, err := n.transport.Call(ctx, to.server, wire.KindCached, wire.AppendCachedCall(nil, &call))
	if err != nil {
		return nil, err
	}
	a, err := wire.ParseCacheAnswer(b)
	return &a, err
}

// bound returns a context that also ends when the route does.
func (r route) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(r.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// leaderCall decodes another member's call to the cell leader, and returns the term that answers it, or ErrNotLeader.
func leaderCall[T any](n *Node, question []byte, parse func([]byte) (T, error)) (term *leadership.Term, call T, err error) {
	if term = n.proposer.route().term; term == nil || n.stalled() {
		return nil, call, transport.ErrNotLeader
	}
	call, err = parse(question)
	return term, call, err
}

// answerKeepAlive is the cell leader's side of Renew.
func (n *Node) answerKeepAlive(ctx context.Context, _ transport.PeerInfo, question []byte) ([]byte, error) {
	term, k, err := leaderCall(n, question, wire.ParseKeepAlive)
	if err != nil {
		return nil, err
	}
	return term.KeepAlive(ctx, &k)
}

// answerCached is the cell leader's side of ServeCache.
func (n *Node) answerCached(ctx context.Context, from transport.PeerInfo, question []byte) ([]byte, error) {
	term, c, err := leaderCall(n, question, wire.ParseCachedCall)
	if err != nil {
		return nil, err
	}
	a, err := term.Cache(ctx, c.Principal, c.Kind, &c.CacheCall)
	if err != nil {
		return nil, err
	}
	a.Answer.For(from.Level)
	return wire.AppendCacheAnswer(nil, a), nil
}

func (n *Node) Register(ctx context.Context, key watch.Key, from uint64) (cell.Watcher, uint64, error) {
	w, now, err := n.RegisterFor(ctx, n.opts.ID, key, from)
	if err != nil {
		return nil, 0, err
	}
	return w, now, nil
}

// RegisterFor is Register for a client that has another name than this node.
func (n *Node) RegisterFor(ctx context.Context, principal string, key watch.Key, from uint64) (*Watch, uint64, error) {
	root, err := n.Read(ctx)
	if err != nil {
		return nil, 0, err
	}
	if !root.Allowed(principal, key.Path, command.RightRead) {
		return nil, 0, rule.PermissionError(principal, key.Path, command.RightRead)
	}
	w, err := n.watches.Register(key, from, root.Revision(), n.opts.Limits.Watchers)
	if err != nil {
		return nil, 0, err
	}
	return &Watch{Watch: w, On: n, Principal: principal}, root.Revision(), nil
}

// Watch is a watch on a node.
type Watch struct {
	*watch.Watch
	Principal string // who is told
	On        interface {
		Root() *state.State
		Halted() <-chan struct{}
		StopCause() error
	}
}

func (w *Watch) Next(ctx context.Context) (cell.Sight, error) {
	for {
		led, err := w.Watch.Next(ctx, w.On.Halted(), w.On.StopCause)
		s := cell.Sight{Led: led, Done: w.Done, Events: w.visible()}
		if err != nil || led || len(s.Events) > 0 || len(w.Found) == 0 {
			return s, err
		}
	}
}

// More gives what follows without waiting for it. If there is nothing it gives how far that is known, 0 if it is not.
func (w *Watch) More() (s cell.Sight, more bool, err error) {
	led, changed, _, err := w.Watch.Look()
	switch {
	case err != nil:
		return s, false, err
	case led || len(w.Found) > 0:
		return cell.Sight{Led: led, Done: w.Done, Events: w.visible()}, true, nil
	case changed != nil:
		s.Done = w.Done
	}
	return s, false, nil
}

// visible gives those of the events found that the watcher may hear of, by the lists as they are now.
func (w *Watch) visible() []state.Event {
	root := w.On.Root()
	hidden := func(e state.Event) bool { return !root.MayHear(w.Principal, &e) }
	if !root.Guarded() || !slices.ContainsFunc(w.Found, hidden) {
		return w.Found
	}
	return slices.DeleteFunc(slices.Clone(w.Found), hidden)
}

func (w *Watch) Rejoin(context.Context) error {
	w.Watch.Rejoin()
	return nil
}
