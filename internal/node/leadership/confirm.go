package leadership

import (
	"context"
	"encoding/binary"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// confirmer proves, again and again, that this node still leads its cell.
//
// A round asks every voter of the latest configuration "is T your current term?" and ends well when a majority, this
// node included, has said yes to a question asked after the round began. A caller joins a round that has not
// begun, so every yes was said after the call.
//
// Why that proves leadership at the moment of joining: a voter adopts a newer term before it votes in it. Had a leader
// of a newer term been elected before the round began, a majority would have adopted that term, and would have shared
// at least one voter with the majority that said yes. raft.VerifyLeader gives no such proof: it counts answers to
// questions asked before, and answers of nonvoters.
//
// A member may get or lose its vote during a round. The round is then judged by the new configuration: see recount.
type confirmer struct {
	term *Term
	wake chan struct{} // cap 1: next is not nil

	mu struct {
		sync.Mutex
		next    *round // gathers those who come
		current *round // being confirmed
		number  uint64 // of the newest round that began
		leased  bool   // a round has asked for read leases
		retired uint64 // rounds up to this number back no lease: see Term.retire
		peers   map[raft.ServerID]*confirmPeer
	}
}

// round is one confirmation. err is set before done is closed.
type round struct {
	number     uint64
	started    time.Duration // Clock.Boot when it began
	readLease  bool          // voters are asked for read leases as well
	readLeases int           // that are still needed for a lease
	missing    int           // yeses still needed
	yes        map[raft.ServerID]bool
	quorum     chan struct{} // closed when missing reaches 0
	done       chan struct{}
	err        error
}

// confirmPeer asks one voter, one question at a time, so that a slow voter is never asked more than once at once.
type confirmPeer struct {
	id   raft.ServerID
	wake chan struct{} // cap 1: a round has begun
	room atomic.Int32  // what its disk has room for, as it said last; negative: it has not said
}

func newConfirmer(t *Term) *confirmer {
	c := &confirmer{term: t, wake: make(chan struct{}, 1)}
	c.mu.peers = make(map[raft.ServerID]*confirmPeer)
	return c
}

// confirm joins the next round and waits for its end. It returns transport.ErrNotLeader, or ctx's error.
func (c *confirmer) confirm(ctx context.Context) error {
	_, err := c.join(ctx, false)
	return err
}

// lease is confirm that also asks the voters for a read lease. backed means that nobody else can be elected for readlease.Lease, counted
// from the call.
func (c *confirmer) lease(ctx context.Context) (backed bool, err error) {
	r, err := c.join(ctx, c.term.leasing())
	if err != nil {
		return false, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.backs(r), nil
}

// backs reports whether r, which ended well, backs leases. Called with mu held.
func (c *confirmer) backs(r *round) bool {
	return r.readLease && r.readLeases <= 0 && r.number > c.mu.retired && c.term.leasing()
}

// join waits for the end of the next round.
func (c *confirmer) join(ctx context.Context, readLease bool) (*round, error) {
	c.mu.Lock()
	r := c.mu.next
	if r == nil {
		r = &round{quorum: make(chan struct{}), done: make(chan struct{})}
		c.mu.next = r
		life.Wake(c.wake)
	}
	r.readLease = r.readLease || readLease
	c.mu.Unlock()
	select {
	case <-r.done:
		return r, r.err
	case <-c.term.ctx.Done():
		return nil, transport.ErrNotLeader
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// run begins rounds, one after the other, until the term ends.
func (c *confirmer) run() {
	for {
		select {
		case <-c.wake:
		case <-c.term.ctx.Done():
			return
		}
		r := c.begin()
		if r == nil {
			continue
		}
		c.await(r)
		// Our own yes, said at the end: it is the latest of them all.
		if !c.term.Stands() {
			r.err = transport.ErrNotLeader
		} else {
			c.term.node.Led(r.started)
		}
		c.mu.Lock()
		if r.err == nil && c.backs(r) {
			c.term.leased.Store(int64(r.started + readlease.Lease(c.term.node.HeartbeatTimeout)))
		}
		c.mu.current = nil
		c.mu.Unlock()
		close(r.done)
	}
}

// begin turns the gathering round into the current one and asks the voters.
func (c *confirmer) begin() *round {
	c.mu.Lock()
	r := c.mu.next
	if r == nil {
		c.mu.Unlock()
		return nil
	}
	c.mu.next = nil
	c.mu.number++
	r.number = c.mu.number
	c.mu.leased = c.mu.leased || r.readLease
	c.mu.Unlock()
	// Before the look at the configuration, and mu.leased is set before both: see changer.awaitOldLeases.
	r.started = c.term.node.Clock.Boot()
	voters := c.term.node.voters()
	c.mu.Lock()
	defer c.mu.Unlock()
	r.yes = make(map[raft.ServerID]bool, len(voters))
	r.missing = len(voters)/2 + 1
	r.readLeases = r.missing
	c.mu.current = r
	self := c.term.node.Server
	for _, id := range voters {
		if id == self {
			c.countLocked(r, id, r.readLease && c.term.node.ReadLease.Promise(c.readLeaseTime(), c.term.number, r.number))
			continue
		}
		r.yes[id] = false // a voter of this round
		c.wakeLocked(id)
	}
	return r
}

// wakeLocked has a voter asked. Called with mu held.
func (c *confirmer) wakeLocked(id raft.ServerID) {
	peer := c.mu.peers[id]
	if peer == nil {
		peer = &confirmPeer{id: id, wake: make(chan struct{}, 1)}
		peer.room.Store(-1)
		c.mu.peers[id] = peer
		c.term.wg.Go(func() { c.ask(peer) })
	}
	life.Wake(peer.wake)
}

// await waits until a majority has said yes, or until the term ends. A round that takes longer than a healthy one is counted
// again from time to time.
func (c *confirmer) await(r *round) {
	t := time.NewTicker(c.term.node.HeartbeatTimeout)
	defer t.Stop()
	for {
		select {
		case <-r.quorum:
			return
		case <-c.term.ctx.Done():
			return
		case <-t.C:
			c.recount(r)
		}
	}
}

// recount judges a round by the configuration as it is now, if that has changed since the round began. Without it a voter that
// died while another node got its vote would delay the round, and all later ones, although a majority answers.
//
// The proof stays what it was. Raft changes one voter at a time, and begins a change only after the last one was committed. A
// later leader that was elected before the round began has adopted its term on a majority of its own configuration, and this
// node can commit nothing more from then on. So the two configurations are at most one change apart, and their majorities
// share a voter, which says no. What was answered before the recount was asked after the round began, and counts.
//
// Read leases are another matter: they outlast the round, and a change of members waits for those that it knows of. A round that was
// counted again backs no lease.
func (c *confirmer) recount(r *round) {
	voters := c.term.node.voters()
	c.mu.Lock()
	defer c.mu.Unlock()
	added := slices.ContainsFunc(voters, func(id raft.ServerID) bool { _, known := r.yes[id]; return !known })
	if r.missing == 0 || len(voters) == len(r.yes) && !added {
		return
	}
	before := r.yes
	r.yes = make(map[raft.ServerID]bool, len(voters))
	r.missing, r.readLeases = len(voters)/2+1, math.MaxInt
	for _, id := range voters {
		r.yes[id] = false
		if before[id] || id == c.term.node.Server { // which says its own yes at the end
			c.countLocked(r, id, false)
		} else {
			c.wakeLocked(id)
		}
	}
}

// countLocked notes a yes, with a read lease or without. Only voters of the round's configuration count, each once.
func (c *confirmer) countLocked(r *round, id raft.ServerID, readLease bool) {
	if r.yes[id] || r.missing == 0 {
		return
	}
	r.yes[id] = true
	if readLease {
		r.readLeases--
	}
	if r.missing--; r.missing == 0 {
		close(r.quorum)
	}
}

// ask is the goroutine of one voter.
func (c *confirmer) ask(p *confirmPeer) {
	n := c.term.node
	for {
		select {
		case <-p.wake:
		case <-c.term.ctx.Done():
			return
		}
		for {
			c.mu.Lock()
			r := c.mu.current
			c.mu.Unlock()
			if r == nil || r.voted(c, p.id) {
				break // nothing to ask until the next round begins
			}
			ctx, cancel := context.WithTimeout(c.term.ctx, n.HeartbeatTimeout)
			left, readLease, err := c.askOnce(ctx, p.id, r)
			cancel()
			if err == nil {
				p.room.Store(int32(left))
				c.mu.Lock()
				// The question was asked while r was current, so it counts for r and for no later round.
				if _, voter := r.yes[p.id]; voter && c.mu.current == r {
					c.countLocked(r, p.id, readLease)
				}
				c.mu.Unlock()
				break
			}
			select {
			case <-time.After(pace.Retry):
			case <-c.term.ctx.Done():
				return
			}
		}
	}
}

// askOnce asks a voter once. Without an error its term is still this one, and left is what its disk has room for. For a round
// that wants read leases it asks for one as well.
func (c *confirmer) askOnce(ctx context.Context, id raft.ServerID, r *round) (left wire.Room, readLease bool, err error) {
	kind, payload := wire.KindConfirm, binary.LittleEndian.AppendUint64(nil, c.term.number)
	if r != nil && r.readLease {
		kind, payload = wire.KindReadLease, wire.AppendReadLease(nil, &wire.ReadLease{Term: c.term.number, For: c.readLeaseTime(), Round: r.number})
	}
	answer, err := c.term.node.Peers.Call(ctx, id, kind, payload)
	switch {
	case err != nil:
		return 0, false, err
	case len(answer) != 1 || answer[0]&confirmYes == 0:
		return 0, false, transport.ErrNotLeader
	}
	return wire.Room(answer[0] &^ confirmReadLease >> confirmRoom), answer[0]&confirmReadLease != 0, nil
}

func (r *round) voted(c *confirmer, id raft.ServerID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	yes, voter := r.yes[id]
	return yes || !voter
}

// AnswerConfirm is the voter's side. It reads the term after the question arrived; that order is the proof's key step. room is
// what its disk has room for.
func AnswerConfirm(r *raft.Raft, room wire.Room, question []byte) ([]byte, error) {
	if len(question) != 8 {
		return nil, wire.ErrMessage
	}
	return answerConfirm(r, room, binary.LittleEndian.Uint64(question)), nil
}

func answerConfirm(r *raft.Raft, room wire.Room, term uint64) []byte {
	if r != nil && r.CurrentTerm() == term {
		return []byte{confirmYes | byte(room)<<confirmRoom}
	}
	return []byte{0}
}

// The answer to a confirm round: the term is the answerer's, from bit 1 on its room, and the highest bit is a read lease.
const (
	confirmYes       = 1
	confirmRoom      = 1
	confirmReadLease = 1 << 7
)

// room is what a voter said of its disk in this term; negative if it has not said anything.
func (c *confirmer) room(id raft.ServerID) wire.Room {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.mu.peers[id]; p != nil {
		return wire.Room(p.room.Load())
	}
	return -1
}
