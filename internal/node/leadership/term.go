package leadership

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Term is one term of a node as cell leader. All methods but Begin and End are safe for concurrent use.
type Term struct {
	node   *Node
	number uint64
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	confirmer *confirmer
	leases    *leases
	changer   *changer
	caches    *caches
	seat      witnessSeat

	leased  atomic.Int64  // Clock.Boot: until then nobody else can have been elected
	retired atomic.Bool   // this node is about to hand over, and grants no leases
	renew   chan struct{} // cap 1: the lease is used and will end soon
}

// New makes what a term needs. Begin begins it.
func New(n *Node, number uint64) *Term {
	t := &Term{node: n, number: number, renew: make(chan struct{}, 1)}
	t.ctx, t.cancel = context.WithCancel(n.Life())
	t.confirmer = newConfirmer(t)
	t.leases = newLeases(t)
	t.changer = &changer{term: t, began: time.Now()}
	t.caches = newCaches(t)
	return t
}

// Number is raft's.
func (t *Term) Number() uint64 { return t.number }

// Stands reports whether this node leads in the term, as far as it knows itself.
func (t *Term) Stands() bool {
	r := t.node.Raft
	return t.ctx.Err() == nil && r.State() == raft.Leader && r.CurrentTerm() == t.number
}

// Begin has the term's barrier applied, begins the leader's duties and then tells begun, unless the term ends before that.
func (t *Term) Begin(begun chan<- *Term) {
	t.wg.Go(func() {
		if t.open() {
			select {
			case begun <- t:
			case <-t.ctx.Done():
			}
		}
	})
}

// open reports whether the term has begun.
//
// The barrier is a command rather than raft's own because only commands and configurations reach the state machine's node:
// after it, every index up to the commit index does.
func (t *Term) open() bool {
	n := t.node
	if n.Witness != nil {
		t.wg.Go(t.runWitness)
	}
	// Whoever is the only voter is elected by its own vote, which waits for nothing. Others may still read under its last term.
	if n.ReadLease.Wait(t.ctx) != nil {
		return false
	}
	for !n.Log.Offer(t.number, &command.Command{Kind: command.KindBarrier}) || n.Root().Term() != t.number {
		select {
		case <-time.After(pace.Retry):
		case <-t.ctx.Done():
			return false
		}
		if !t.Stands() {
			return false
		}
	}
	if !t.Stands() {
		return false
	}
	t.changer.since = time.Now()
	t.raiseFirst()
	t.leases.start()
	t.caches.start()
	for _, duty := range []func(){t.confirmer.run, t.keepLease, t.leases.tick, t.leases.run, t.caches.run, t.raise, t.audit, t.repair, t.avoidFullDisk, t.clearLeftovers, t.passTime, t.keepWitness} {
		t.wg.Go(duty)
	}
	return true
}

// End ends the term and waits for its goroutines. What was granted in it is over, or runs out by itself.
func (t *Term) End() {
	t.cancel()
	t.wg.Wait()
}

// Happened is told what the state machine did, once that is readable.
func (t *Term) Happened(root *state.State, events []state.Event) {
	t.leases.happened(root, events)
	t.caches.happened(events)
}

// ReadIndex gives an index that covers everything acknowledged before the call. The barrier is applied, so the commit index
// is known to cover what former leaders acknowledged.
func (t *Term) ReadIndex(ctx context.Context) (uint64, error) {
	index := t.node.Raft.CommitIndex()
	if err := t.confirmer.confirm(ctx); err != nil {
		return 0, err
	}
	return index, nil
}

// KeepAlive answers one node's KeepAlive for all its sessions, and begins to count the holdings that it acknowledges.
func (t *Term) KeepAlive(ctx context.Context, k *wire.KeepAlive) ([]byte, error) {
	return t.leases.keepAlive(ctx, k)
}

// Serve does what a call about members asks for. Its errors follow the rule of three outcomes, transport.ErrNotLeader among
// those that mean "certainly not".
func (t *Term) Serve(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	return t.changer.serve(ctx, q)
}

// Contact gives what a member is known to have in its log, and for how long it has been silent: if it has never answered,
// since the term began or it was taken in.
func (t *Term) Contact(server raft.ServerID) (index uint64, silent time.Duration) {
	return t.changer.contact(server)
}
