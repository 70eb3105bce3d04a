package member

import (
	"context"
	"errors"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/client/nearcache"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/transport"
)

// localCache answers this node's own callers what they have read before from memory, while another node leads the cell. It has
// nothing but what that one has registered for this node, and nothing after its lease: see internal/protocol/cache.
//
//	localCache.entry   what is there; else the first read of an entry goes on to Node.Read
//	  Cache.Fill          the second has the leader register it
//	    leaderWay.Ask       and takes it from this node's own state
type localCache struct {
	node *Node
	near *nearcache.Cache
	seen recentReads
}

// localIdle is how many renewals there are without a read. A lease is short, and a read now and then is not worth them.
const localIdle = 3

func newLocalCache(n *Node, maxBytes int64) *localCache {
	l := &localCache{node: n, seen: newRecentReads()}
	l.near = nearcache.New(nearcache.Config{
		MaxBytes: maxBytes, Lease: readlease.Lease(n.opts.HeartbeatTimeout), Idle: localIdle, Rests: true,
		Clock: n.clock, Logger: n.log, Life: n.Life(), TryGo: n.TryGo, Find: l.find,
	})
	return l
}

// keeps reports whether the answer to q may be in a localCache: an entry, for this node's own callers.
func (n *Node) keeps(q *wire.Query) bool {
	return n.local != nil && q.Kind == wire.QueryEntry && q.Principal == n.opts.ID && q.Sequencer == (fence.Sequencer{})
}

// entry answers what is asked about the entry at a clean path. It reports false if Node.Read has to answer.
func (l *localCache) entry(ctx context.Context, path string) (wire.Answer, bool) {
	n := l.node
	if n.term.Load() != nil || rule.Ended(ctx) != nil || n.Stopped() { // who leads reads as fast by its own lease
		return wire.Answer{}, false
	}
	if e, ok := l.near.Look(path); ok {
		return wire.Answer{Entry: e}, true
	}
	root := n.root.Load()
	if root == nil || root.Level() < level.LocalReads {
		return wire.Answer{}, false
	}
	// What this node has may be old. It only tells whether it is worth while to ask for more than an index.
	e, _ := root.Get(path)
	if e.Stat.Dir || e.Stat.Children > 0 || l.seen.first(path, e.Stat.Revision, n.clock.Boot()) || l.near.Asks(path) {
		return wire.Answer{}, false
	}
	return l.near.Fill(ctx, path)
}

var errLeads = errors.New("this node leads the cell")

// find waits for another node that leads the cell.
func (l *localCache) find(ctx context.Context) (nearcache.Leader, error) {
	for {
		r := l.node.proposer.route()
		switch {
		case l.node.term.Load() != nil:
			return nil, errLeads
		case r.server != "":
			return leaderWay{l.node, r}, nil
		}
		select {
		case <-r.changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// leaderWay is the way to the leader of one route, and ends with that.
type leaderWay struct {
	node  *Node
	route route
}

func (w leaderWay) Stands() bool { return w.route.ctx.Err() == nil }

func (w leaderWay) Ask(ctx context.Context, k wire.Kind, c wire.CacheCall) (a wire.CacheAnswer, err error) {
	ctx, cancel := w.route.bound(ctx)
	defer cancel()
	b, err := w.node.transport.Call(ctx, w.route.server, wire.LocalKinds[k], wire.AppendCacheCall(nil, &c))
	if err != nil {
		return a, err
	}
	if a, err = wire.ParseLocalAnswer(b); err != nil || k != wire.KindCacheFill {
		return a, err
	}
	// No older state will do: what changed the entry last may be the command at that index.
	root, err := w.node.at(ctx, a.Index)
	if err != nil {
		return a, err
	}
	a.Answer = cell.Ask(root, wire.Query{Kind: wire.QueryEntry, Path: c.Path, Principal: w.node.opts.ID})
	return a, nil
}

// answerLocal is the cell leader's side of Ask.
func (n *Node) answerLocal(k wire.Kind) func(context.Context, transport.PeerInfo, []byte) ([]byte, error) {
	return func(ctx context.Context, from transport.PeerInfo, question []byte) ([]byte, error) {
		term, c, err := leaderCall(n, question, wire.ParseCacheCall)
		if err != nil {
			return nil, err
		}
		a, err := term.CacheLocally(ctx, from.Server, k, &c)
		if err != nil {
			return nil, err
		}
		return wire.AppendLocalAnswer(nil, a), nil
	}
}
