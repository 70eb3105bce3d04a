package leadership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// steadyHeartbeats is for how many half heartbeats in a row a nonvoter must have had what was committed half a heartbeat
// earlier before it gets a vote. A voter that lags would be counted for the majority without being able to help it.
const steadyHeartbeats = 6

// changer is the cell leader's part in changes of members. There is one for each term, and it lets one change of the
// configuration begin at a time.
//
// Since the term's barrier is applied, everything in the log before it is committed; so as long as no change of
// this changer is under way, raft's latest configuration is committed.
type changer struct {
	term  *Term
	began time.Time // when the term did
	since time.Time // when its barrier was applied; only for what comes through serve, which is later

	seen   atomic.Pointer[map[raft.ServerID]Liveness] // the last look at the members; never changed
	claims claims
	roster roster

	mu struct {
		sync.Mutex
		busy  string                      // what is under way; "" = nothing
		begun uint64                      // counts what began
		last  time.Duration               // Clock.Boot: when the newest change was answered; 0 = there was none
		ended chan struct{}               // closed when what is under way has ended; nil = nobody waits for that
		came  map[raft.ServerID]time.Time // when members were taken in, if that was in this term
	}
}

// serve does what a call asks for. Its errors follow the rule of three outcomes, transport.ErrNotLeader among those that mean
// "certainly not".
func (c *changer) serve(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.term.ctx, cancel)()
	var state uint8
	var step string
	var err error
	switch q.Op {
	case wire.MemberList:
		err = c.term.confirmer.confirm(ctx)
	case wire.MemberAdd:
		state, err = c.add(ctx, q)
	case wire.MemberRemove:
		state, err = c.remove(ctx, raft.ServerID(q.Server))
	case wire.MemberTransfer:
		if c.term.node.Server == raft.ServerID(q.ID) { // else it has been handed over already
			err = c.term.HandOver(ctx, raft.ServerID(q.Server), wire.RoomEnough)
		}
	case wire.MemberAnnounce:
		state, err = c.announce(ctx, q)
	case wire.MemberReplace:
		state, step, err = c.replace(ctx, q)
	case wire.MemberEndSession:
		state, err = c.term.endSession(ctx, q.Session)
	default:
		err = fmt.Errorf("%w: membership call %d", wire.ErrMessage, q.Op)
	}
	if err != nil {
		if c.term.ctx.Err() != nil && errors.Is(err, context.Canceled) && !errors.Is(err, fault.ErrUncertain) {
			err = transport.ErrNotLeader
		}
		return nil, err
	}
	a := c.answer(state)
	a.Step = step
	return a, nil
}

// answer tells how the cell stands.
func (c *changer) answer(state uint8) *wire.MemberAnswer {
	n := c.term.node
	a := &wire.MemberAnswer{State: state, Cell: n.Peers.CellID(), Epoch: n.Root().Epoch()}
	for _, s := range n.nodes() {
		m := wire.MemberServer{Server: string(s.ID), Addr: string(s.Address), Voter: s.Suffrage == raft.Voter}
		if s.ID == n.Server {
			m.Leader, m.Index = true, n.Root().Index()
		} else {
			index, silent := c.contact(s.ID)
			m.Index, m.Silent = index, uint64(max(silent, 0))
		}
		a.Servers = append(a.Servers, m)
	}
	return a
}

// contact gives what a member is known to have in its log, and for how long it has been silent: if it has never answered,
// since the term began or it was taken in.
func (c *changer) contact(server raft.ServerID) (index uint64, silent time.Duration) {
	index, silent, ok := c.term.node.Peers.Matched(server)
	if ok {
		return index, silent
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if came, ok := c.mu.came[server]; ok {
		return index, time.Since(came)
	}
	return index, time.Since(c.began)
}

// comes notes that a member is taken in now, so that nobody is told that it has been silent for as long as this node leads.
func (c *changer) comes(server raft.ServerID, conf raft.Configuration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	came := map[raft.ServerID]time.Time{server: time.Now()}
	for _, s := range conf.Servers { // who has gone is forgotten
		if at, ok := c.mu.came[s.ID]; ok {
			came[s.ID] = at
		}
	}
	c.mu.came = came
}

func stateOf(s raft.Server) uint8 {
	if s.Suffrage == raft.Voter {
		return wire.MemberVoter
	}
	return wire.MemberNonvoter
}

// begin starts a change; only one is under way at a time. It waits for its turn, but not for so long that a call from another member would
// end before it is answered: then the error is Busy, and the caller asks again.
func (c *changer) begin(ctx context.Context, what string) error {
	patience := time.NewTimer(c.term.node.CallTimeout / 2)
	defer patience.Stop()
	for {
		ended, busy := c.claim(what)
		if ended == nil {
			return nil
		}
		select {
		case <-ended:
		case <-patience.C:
			return busy
		case <-ctx.Done():
			return busy
		}
	}
}

// claim gives nil if the place was free, and else what is closed when that may be so.
func (c *changer) claim(what string) (ended <-chan struct{}, busy Busy) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.busy != "" {
		if c.mu.ended == nil {
			c.mu.ended = make(chan struct{})
		}
		return c.mu.ended, Busy{c.mu.busy}
	}
	c.mu.busy = what
	c.mu.begun++
	return nil, Busy{}
}

func (c *changer) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.busy = ""
	if c.mu.ended != nil {
		close(c.mu.ended)
		c.mu.ended = nil
	}
}

// Busy is the error of a change that did not get its turn in time. Nothing was done, and it is to be asked for again: to other
// members it looks like transport.ErrNotLeader.
type Busy struct{ with string }

func (e Busy) Error() string {
	return fmt.Sprintf("%v: one change of members at a time, and %s is under way", fault.ErrConflict, e.with)
}

func (Busy) Unwrap() []error { return []error{fault.ErrConflict, transport.ErrNotLeader} }

// committed gives the configuration, and reports whether it is committed.
func (c *changer) committed() (raft.Configuration, bool) {
	c.mu.Lock()
	busy, begun := c.mu.busy != "", c.mu.begun
	c.mu.Unlock()
	conf := c.term.node.configuration()
	c.mu.Lock()
	defer c.mu.Unlock()
	return conf, !busy && c.mu.begun == begun
}

// offer is one change of the configuration, as raft takes it. timeout bounds how long raft may wait before it takes it.
type offer func(r *raft.Raft, timeout time.Duration) raft.IndexFuture

// change lets decide look at the configuration, offers raft what it decided, and returns when that is applied here. decide
// may decide on nothing.
func (c *changer) change(ctx context.Context, what string, decide func(raft.Configuration) (offer, error)) error {
	return c.changeBy(ctx, c.term.node.TryGoRaft, what, decide)
}

// changeBy is change with the function that starts the goroutine which waits for raft.
func (c *changer) changeBy(ctx context.Context, start func(func()) bool, what string, decide func(raft.Configuration) (offer, error)) error {
	n := c.term.node
	if err := c.begin(ctx, what); err != nil {
		return err
	}
	if err := c.awaitOldLeases(ctx); err != nil {
		c.end()
		return err
	}
	o, err := decide(n.configuration())
	if err == nil && o != nil && ctx.Err() != nil {
		err = ctx.Err()
	}
	if err != nil || o == nil {
		c.end()
		return err
	}
	done := make(chan error, 1)
	if !start(func() {
		voters := n.voters()
		err := n.AwaitFuture(o(n.Raft, n.ElectionTimeout))
		// Read leases depend on voters alone. When many replicas leave at once, the voters among
		// them have no time to wait for a lease after each nonvoter.
		if !n.Diskless || err != nil || !slices.Equal(voters, n.voters()) {
			c.mu.Lock()
			c.mu.last = n.Clock.Boot()
			c.mu.Unlock()
		}
		c.end()
		done <- err
	}) {
		c.end()
		return transport.ErrNotLeader
	}
	select {
	case err = <-done:
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", fault.ErrUncertain, ctx.Err())
	}
	switch {
	case err == nil:
		n.Logger.Debug("members changed", "by", what)
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return transport.ErrNotLeader
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%w: an earlier change of members is not committed yet", fault.ErrNoQuorum)
	}
	return fmt.Errorf("%w: %w", fault.ErrUncertain, err)
}

// add takes a node in as a nonvoter, or brings one that has been taken in to its vote. It may return before the node has
// what it is to get.
func (c *changer) add(ctx context.Context, q *wire.MemberCall) (uint8, error) {
	n := c.term.node
	conf := n.configuration()
	m, known := findNode(conf, q.ID)
	server := raft.ServerID(q.Server)
	if q.Vote && server == "" && (!known || m.Suffrage != raft.Voter) { // somebody waits for the vote
		if err := roomToVote(conf); err != nil {
			return 0, err
		}
	}
	var level uint32 // of a node that is new
	if !known || server == "" {
		// Who is there? The answer also proves that the address is right, and that a certificate is a server's.
		there, fresh, has, err := c.inspect(ctx, q.ID, q.Addr)
		switch {
		case err != nil && known: // a member that is down stays what it is
		case err != nil:
			return 0, err
		case !known && server != "" && server != there:
			return 0, fmt.Errorf("%w: %s answers at %s, not %s", fault.ErrWrongCell, there, q.Addr, server)
		case !known && !fresh:
			return 0, fmt.Errorf("%w: node %s at %s is not fresh, or was opened without Join; give it an empty directory and Join", fault.ErrWrongCell, q.ID, q.Addr)
		default:
			server, level = there, has
		}
	}
	if known && server != "" && server != m.ID { // a fresh disk under the ID of a member
		has, err := c.replaceDisk(ctx, m, server, q.Addr)
		if err != nil {
			return 0, err
		}
		known, level = false, has
	}
	switch {
	case !known:
		addr := raft.ServerAddress(q.Addr)
		if err := c.freeAddress(ctx, server, addr, level); err != nil {
			return 0, err
		}
		err := c.change(ctx, "taking in "+q.ID, func(conf raft.Configuration) (offer, error) {
			if s, ok := findNode(conf, q.ID); ok {
				if s.ID != server {
					return nil, ErrOtherDisk(q.ID)
				}
				return nil, nil
			}
			if err := c.canJoin(conf, server, addr, level); err != nil {
				return nil, err
			}
			c.comes(server, conf)
			return func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
				return r.AddNonvoter(server, addr, 0, timeout)
			}, nil
		})
		return wire.MemberNonvoter, err
	case !q.Vote || m.Suffrage == raft.Voter:
		return stateOf(m), nil
	}
	c.claims.asksForVote(m.ID)
	if n.Diskless && q.Server != "" {
		return c.noteVoteRequest(ctx, conf, m.ID)
	}
	return c.promote(ctx, m)
}

// canJoin returns why a node cannot become a member, or nil. The answer stays true while the change that asked is under way.
func (c *changer) canJoin(conf raft.Configuration, server raft.ServerID, addr raft.ServerAddress, level uint32) error {
	id := transport.NodeID(server)
	for _, s := range conf.Servers {
		if rule.Everywhere(string(s.Address)) {
			return fmt.Errorf("%w: member %s is known by the address %s, at which others cannot dial it; open it again with Advertise", fault.ErrConflict, transport.NodeID(s.ID), s.Address)
		}
	}
	// The level is not raised while a change has its place, so this stays true.
	if need := c.term.node.Root().Level(); level < need {
		return fmt.Errorf("%w: the cell uses feature level %d, and the release of %s knows those up to %d; open it with the release that the members run", fault.ErrConflict, need, id, level)
	}
	if other, ok := findAddr(conf, addr); ok {
		return fmt.Errorf("%w: %s is the address of member %s; remove that first, if %s takes its place", fault.ErrConflict, addr, transport.NodeID(other.ID), id)
	}
	// Half of what members take, so that addresses can still change.
	if size := len(raft.EncodeConfiguration(conf)) + len(server) + len(addr); size > transport.MaxConfiguration/2 {
		return fmt.Errorf("%w: %d members with names and addresses of %d bytes, at most %d are allowed; remove one first", fault.ErrOverloaded, len(conf.Servers), size, transport.MaxConfiguration/2)
	}
	return nil
}

// inspect is visit with a shorter answer. fresh means that the node belongs to no cell and waits to be taken in.
func (c *changer) inspect(ctx context.Context, id, addr string) (server raft.ServerID, fresh bool, level uint32, err error) {
	a, level, err := c.visit(ctx, id, addr)
	return a.Server, a.Joins, level, err
}

// visit asks who listens at addr. It fails unless that is node id, of a cell of this name.
func (c *changer) visit(ctx context.Context, id, addr string) (a FoundAnswer, level uint32, err error) {
	n := c.term.node
	ctx, cancel := context.WithTimeout(ctx, n.CallTimeout/2)
	defer cancel()
	who, b, err := n.Peers.CallAddr(ctx, addr, wire.KindFound, nil)
	if err != nil {
		return FoundAnswer{}, 0, fmt.Errorf("node %s at %s: %w", id, addr, err)
	}
	a, err = ParseFoundAnswer(b)
	switch {
	case err != nil:
		return FoundAnswer{}, 0, fmt.Errorf("node %s at %s: %w", id, addr, err)
	case a.Cell != n.Cell:
		return FoundAnswer{}, 0, fmt.Errorf("%w: the node at %s belongs to cell %q, not %q", fault.ErrWrongCell, addr, a.Cell, n.Cell)
	case a.ID != id || who.ID != id || a.Server != who.Server || transport.NodeID(a.Server) != id:
		return FoundAnswer{}, 0, fmt.Errorf("%w: node %q answers at %s, not %q", fault.ErrWrongCell, a.ID, addr, id)
	}
	return a, who.Level, nil
}

// promote gives a nonvoter its vote once it keeps up.
func (c *changer) promote(ctx context.Context, m raft.Server) (uint8, error) {
	if ok, err := c.keepsUp(ctx, m.ID); err != nil || !ok {
		return wire.MemberNonvoter, err
	}
	err := c.change(ctx, "the vote of "+transport.NodeID(m.ID), func(conf raft.Configuration) (offer, error) {
		now, ok := FindServer(conf, m.ID)
		switch {
		case !ok:
			return nil, fmt.Errorf("%w: it was removed meanwhile", fault.ErrNotFound)
		case now.Suffrage == raft.Voter:
			return nil, nil
		}
		return voteFor(now), roomToVote(conf)
	})
	return wire.MemberVoter, err
}

// RoomToVote reports whether a cell of this configuration can take one voter more.
func RoomToVote(conf raft.Configuration) bool { return roomToVote(conf) == nil }

// roomToVote refuses one voter more than a cell may have.
func roomToVote(conf raft.Configuration) error {
	voters := 0
	for _, s := range conf.Servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	if voters >= rule.VotersMax {
		return fmt.Errorf("%w: the cell has %d voters, and more than %d only make it slow; take it as a nonvoter, or remove a voter first", fault.ErrConflict, voters, rule.VotersMax)
	}
	return nil
}

// keepsUp waits until a nonvoter has caught up and stayed so. After about half a call's time it gives up for now.
//
// It writes an entry first. A nonvoter whose disk hangs has caught up all the same while nothing is written, and its vote
// might be needed for everything from then on.
func (c *changer) keepsUp(ctx context.Context, server raft.ServerID) (bool, error) {
	n := c.term.node
	if !n.Log.Decide(ctx, &command.Command{Kind: command.KindBarrier}) {
		return false, transport.ErrNotLeader
	}
	r := n.Raft
	heartbeat := time.NewTicker(n.HeartbeatTimeout / 2)
	defer heartbeat.Stop()
	enough := time.NewTimer(n.CallTimeout / 2)
	defer enough.Stop()
	due := r.CommitIndex()
	for steady := 0; steady < steadyHeartbeats; {
		select {
		case <-heartbeat.C:
		case <-enough.C:
			return false, nil
		case <-ctx.Done():
			return false, ctx.Err()
		}
		index, silent, ok := n.Peers.Matched(server)
		if ok && index >= due && silent < n.HeartbeatTimeout {
			steady++
		} else {
			steady = 0
		}
		due = r.CommitIndex()
	}
	return true, nil
}

// voteFor gives a member a vote.
func voteFor(m raft.Server) offer {
	return func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
		return r.AddVoter(m.ID, m.Address, 0, timeout)
	}
}

// removalOf removes a member.
func removalOf(server raft.ServerID) offer {
	return func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
		return r.RemoveServer(server, 0, timeout)
	}
}

// remove removes a server, unless the rest could not decide anything any more. A new leader first gives everybody the time
// to answer it.
func (c *changer) remove(ctx context.Context, server raft.ServerID) (uint8, error) {
	n := c.term.node
	if n.Diskless && n.Leaves(server) {
		if err := c.prepareToLose(ctx, server); err != nil {
			return 0, err
		}
	}
	if server == n.Server {
		// A leader that removes itself would leave the others to find out that it is gone.
		if _, others := witness.In(n.configuration(), server); len(others) == 0 {
			return 0, errLastVoter(server)
		}
		if err := c.term.HandOver(ctx, "", wire.RoomNone); err != nil {
			return 0, fmt.Errorf("%s leads the cell and cannot hand over: %w", transport.NodeID(server), err)
		}
		return 0, transport.ErrNotLeader // the next one does it
	}
	done := c.term.reserveWitness(ctx, server)
	defer done()
	for {
		early := false // to say who is silent
		err := c.change(ctx, "removing "+transport.NodeID(server), func(conf raft.Configuration) (offer, error) {
			m, ok := FindServer(conf, server)
			if !ok {
				return nil, nil
			}
			if m.Suffrage == raft.Voter {
				if err := c.canLose(conf, server); err != nil {
					early = errors.Is(err, fault.ErrNoQuorum) && time.Since(c.since) < n.Peers.Silence()
					return nil, err
				}
			}
			return removalOf(server), nil
		})
		if !early {
			return wire.MemberRemoved, err
		}
		if err := n.Pause(ctx, pace.Retry); err != nil {
			return 0, err
		}
	}
}

func errLastVoter(server raft.ServerID) error {
	return fmt.Errorf("%w: %s is the last voter; give another member a vote first, or close the node and remove its directory", fault.ErrConflict, transport.NodeID(server))
}

// canLose judges whether the cell can do without a voter: of those that would be left, a majority must answer now.
func (c *changer) canLose(conf raft.Configuration, server raft.ServerID) error {
	n := c.term.node
	left, alive, silent := 0, 0, ""
	for _, s := range conf.Servers {
		if s.ID == server || s.Suffrage != raft.Voter {
			continue
		}
		left++
		if _, contact, ok := n.Peers.Matched(s.ID); s.ID == n.Server || ok && contact < n.Peers.Silence() {
			alive++
		} else {
			silent += " " + transport.NodeID(s.ID)
		}
	}
	switch {
	case left == 0:
		return errLastVoter(server)
	case alive < left/2+1:
		return fmt.Errorf("%w: of the %d voters left without %s only %d would answer, which is no majority (silent:%s); bring one of those back or remove it first; if they are lost for good, close all nodes and use Recover on one", fault.ErrNoQuorum, left, transport.NodeID(server), alive, silent)
	}
	return nil
}

// announce tells a node whether it is a member, and notes a new address of it.
//
// "Removed" is final, so it must be true: the configuration was committed under this leader after the question came, and
// the confirm round proves that no later leader, which might have taken the node in, existed by then.
func (c *changer) announce(ctx context.Context, q *wire.MemberCall) (uint8, error) {
	n := c.term.node
	if q.Cell != n.Peers.CellID() {
		return 0, fmt.Errorf("%w: cell %x, not %x", fault.ErrWrongCell, n.Peers.CellID(), q.Cell)
	}
	conf, committed := c.committed()
	if err := c.term.confirmer.confirm(ctx); err != nil {
		return 0, err
	}
	m, ok := FindServer(conf, raft.ServerID(q.Server))
	switch {
	case !ok && committed:
		return wire.MemberRemoved, nil
	case !ok:
		return wire.MemberUnsettled, nil
	case q.Addr == "" || string(m.Address) == q.Addr:
		return stateOf(m), nil
	}
	there, _, _, err := c.inspect(ctx, transport.NodeID(m.ID), q.Addr)
	if err != nil {
		return 0, err
	}
	if there != m.ID {
		return 0, ErrOtherDisk(transport.NodeID(m.ID))
	}
	return stateOf(m), c.change(ctx, "the new address of "+transport.NodeID(m.ID), func(conf raft.Configuration) (offer, error) {
		now, ok := FindServer(conf, m.ID)
		if !ok || string(now.Address) == q.Addr {
			return nil, nil
		}
		to := raft.ServerAddress(q.Addr)
		if other, ok := findAddr(conf, to); ok {
			// This node has just answered there, so the other has moved too. Two that changed places would wait for each
			// other for ever; now it has no address until it tells the new one, and this one asks again.
			now, to = other, raft.ServerAddress("moved/"+other.ID)
		}
		if err := c.term.node.Peers.AwaitRaft(ctx, now.ID); err != nil {
			return nil, err
		}
		return func(r *raft.Raft, timeout time.Duration) raft.IndexFuture {
			if now.Suffrage == raft.Voter {
				return r.AddVoter(now.ID, to, 0, timeout)
			}
			return r.AddNonvoter(now.ID, to, 0, timeout)
		}, nil
	})
}
