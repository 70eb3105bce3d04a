package consensus

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/transport"
)

// Consumer returns the channel on which raft receives requests. It has no buffer: a request waits
// at its stream until raft takes it.
func (t *Transport) Consumer() <-chan raft.RPC { return t.consumer }

// LocalAddr is the address that peers dial.
func (t *Transport) LocalAddr() raft.ServerAddress { return raft.ServerAddress(t.Address) }

// EncodePeer returns the bytes by which raft identifies a candidate or a leader. Raft uses them to
// record its vote in a term, and to decide whose requests it takes while it has a leader. They must
// not be an address, because nodes that listen on all interfaces may all have the same one. Raft
// would then take the second candidate for the first, vote for both, and have two leaders in one
// term.
func (t *Transport) EncodePeer(id raft.ServerID, _ raft.ServerAddress) []byte { return []byte(id) }

// DecodePeer returns the bytes of EncodePeer as the "address" that raft compares.
func (t *Transport) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

// SetHeartbeatHandler does nothing. Raft's handler changes term and state beside raft's main
// goroutine, so that a deposed leader could store an entry in a term in which it was never elected.
// See answerHeartbeat.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// RequestVote asks for a vote. It fails when the peer cannot be dialled or does not respond in
// time.
func (t *Transport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	if witness.Is(id) {
		last := witness.Position{Term: args.LastLogTerm, Index: args.LastLogIndex}
		granted, newer, err := t.witnessVote(id, args.Term, last)
		*resp = raft.RequestVoteResponse{RPCHeader: args.RPCHeader, Term: max(args.Term, newer), Granted: granted}
		return err
	}
	answered := t.watchPromise(id, args.LeadershipTransfer)
	defer func() { answered(resp.Granted) }()
	if t.isResting() {
		return errResting
	}
	if t.cfg.ReadLease != nil {
		// This node has voted for itself in a new term, and grants the old leader no new read
		// lease. Wait until the last one has ended.
		if err := t.cfg.ReadLease.Wait(t.Life()); err != nil {
			return err
		}
	}
	encode := func(b []byte) []byte { return wire.Encode(b, args) }
	t.askLaterVoters(id, encode)
	b, err := t.askForVote(t.peer(id, target), wire.TypeVote, encode)
	err = decodeInto(resp, b, err)
	t.recordVoteAnswer(err, resp.Granted)
	return err
}

// RequestPreVote asks whether a vote would be granted. Errors are those of RequestVote.
func (t *Transport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	c := t.joinCampaign(args)
	if witness.Is(id) {
		last := witness.Position{Term: args.LastLogTerm, Index: args.LastLogIndex}
		granted, newer, err := t.witnessVote(id, args.Term, last)
		*resp = raft.RequestPreVoteResponse{RPCHeader: args.RPCHeader, Term: max(args.Term, newer), Granted: granted}
		return err
	}
	if t.isResting() {
		return errResting
	}
	encode := func(b []byte) []byte { return wire.Encode(b, args) }
	p, rivalsBefore := t.peer(id, target), t.rivals.Load()
	b, err := t.askForVote(p, wire.TypePreVote, encode)
	err = decodeInto(resp, b, err)
	if resp.Granted && c.preVote == args && !t.namesOtherServer(t.Server(), args) {
		t.acceptPreVote(c, id) // This takes time, so look for a rival only afterwards.
	}
	// Two candidates whose requests cross would split the votes, so one yields. It does so only in the
	// first term after the leader's, because its rival may be unable to win.
	crossedRival, firstTerm := t.rivals.Load() != rivalsBefore, args.Term == args.LastLogTerm+1
	if crossedRival && firstTerm {
		resp.Granted = false
		t.recordPromise(c, id, false)
	}
	if resp.Granted {
		p.Link(wire.Append).DialAhead() // The dial then overlaps the real vote.
	}
	t.recordVoteAnswer(err, resp.Granted)
	return err
}

// TimeoutNow tells a peer to start an election. Errors are those of RequestVote.
func (t *Transport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	if witness.Is(id) {
		return transport.ErrNotMember // a witness never leads
	}
	t.early.recordHandover()
	t.yieldedAt.Store(time.Now())
	encode := func(b []byte) []byte { return wire.Encode(b, args) }
	b, err := t.sendControlRequest(t.Life(), t.peer(id, target), wire.TypeTimeoutNow, encode)
	return decodeInto(resp, b, err)
}

// askForVote sends a request for a vote or a pre-vote. If it finds the open stream broken, it sends
// the request again on a new one. The peer's machine may have restarted while the stream was idle,
// and raft would repeat the request only after its election timeout.
func (t *Transport) askForVote(p *peer, typ wire.Type, encode func([]byte) []byte) ([]byte, error) {
	if err := t.cfg.Member.CheckDisk(t.Life()); err != nil {
		return nil, err
	}
	open := p.Link(wire.Control).CurrentStream()
	b, err := t.sendControlRequest(t.Life(), p, typ, encode)
	if err != nil && open != nil && open.Life().Err() != nil {
		return t.sendControlRequest(t.Life(), p, typ, encode)
	}
	return b, err
}

// sendControlRequest sends one of raft's short requests on the control stream. It waits as long as
// raft's timeouts can grow: a late response lengthens those timeouts, and a second request would
// only wait behind the first.
//
// The same time applies to the dial. Followers often have no stream to each other when their leader
// dies, and a dial takes up to three round trips. If their first requests for votes were dropped,
// they would retry at random times and split their votes, for longer than a lease on a slow network.
func (t *Transport) sendControlRequest(
	ctx context.Context, p *peer, typ wire.Type, encode func([]byte) []byte,
) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, max(t.controlTimeout, t.cfg.Patience.Most()))
	defer cancel()
	s, err := p.Link(wire.Control).AwaitStream(ctx, false)
	if err != nil {
		return nil, err
	}
	if typ == wire.TypeVote {
		// A short lease limits Patience, but the voter needs as long as ever to flush its vote.
		ctx, cancel = context.WithTimeout(t.Life(), max(t.controlTimeout, 10*t.cfg.Heartbeat, t.campaign.Load().voteWait()))
		defer cancel()
	}
	sent := time.Now()
	answer, err := s.RoundTrip(ctx, typ, encode)
	// A new member stores the term before its first response. A longer Patience would also lengthen the gaps
	// between heartbeats while this leader flushes the next configuration, and the voters would depose it.
	if err == nil && !p.isNewNonvoter() {
		t.cfg.Patience.Observe(time.Since(sent))
	}
	return answer, err
}

// isNewNonvoter reports whether the peer has no vote, and has never responded to a heartbeat of this node.
func (p *peer) isNewNonvoter() bool {
	p.mu.Lock()
	isNew := p.mu.lastHeartbeat.IsZero()
	p.mu.Unlock()
	return isNew && !slices.Contains(p.t.otherVoters(), p.ID())
}

// decodeInto decodes the response b into dst. If the request failed with err, it returns err
// instead.
func decodeInto[T wire.Message](dst *T, b []byte, err error) error {
	if err != nil {
		return err
	}
	m, err := wire.Decode[T](b)
	if err != nil {
		return err
	}
	*dst = m
	return nil
}

// isHeartbeat reports whether args is one of raft's heartbeats, which carry only a term.
func isHeartbeat(args *raft.AppendEntriesRequest) bool {
	return args.Term != 0 && args.PrevLogEntry == 0 && args.PrevLogTerm == 0 &&
		len(args.Entries) == 0 && args.LeaderCommitIndex == 0
}

// AppendEntries sends heartbeats on the control stream, and entries on the append stream. It
// repeats both until the peer responds, the term is over, the peer has left the configuration, or
// the transport is closed. It may add entries to args; see backlog.go.
//
// If it failed instead, raft would be slow to reach a peer that is back. Raft waits up to ten
// seconds before it sends entries again, and half of its HeartbeatTimeout before a heartbeat. That
// timeout is longer in a leader than in the follower that waits for the heartbeat
// (internal/node/member, heartbeat.go).
func (t *Transport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if witness.Is(id) {
		return t.witnessAppend(id, args, resp)
	}
	ctx, err := t.termContext(args.Term)
	if err != nil {
		return err
	}
	p := t.peer(id, target)
	if isHeartbeat(args) {
		for {
			err := t.sendHeartbeat(ctx, p, args, resp)
			if err == nil {
				p.recordContact()
			}
			if err == nil || !p.InConfiguration() {
				return err
			}
			if err := p.Link(wire.Control).WaitBeforeRetry(ctx, t.MaxBackoff()/2); err != nil {
				return err
			}
		}
	}
	if p.fillFromBacklog(args, 0) != nil {
		defer p.recordBacklogResponse(time.Now())
	}
	if err := t.holdBackDemotion(ctx, id, args); err != nil {
		return err
	}
	p.recordSend(args)
	for {
		keepTrying := p.InConfiguration()
		err := t.appendOnce(ctx, p, args, resp, keepTrying)
		if err == nil || !keepTrying || ctx.Err() != nil || p.Life().Err() != nil {
			return err
		}
		var remote *transport.RemoteError
		if errors.As(err, &remote) || errors.Is(err, fault.ErrTooLarge) {
			return err
		}
	}
}

// sendHeartbeat sends args once and waits for the response. It fails at once while this node
// gives way.
func (t *Transport) sendHeartbeat(
	ctx context.Context, p *peer, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if t.GivesWay() {
		t.yieldedAt.Store(time.Now())
		return errStalled
	}
	if t.isResting() {
		return errResting
	}
	if p.skipsHeartbeat(args.Term) {
		*resp = raft.AppendEntriesResponse{RPCHeader: args.RPCHeader, Term: args.Term, Success: true}
		return nil
	}
	sent := time.Now()
	encode := func(b []byte) []byte { return wire.Encode(b, args) }
	b, err := t.sendControlRequest(ctx, p, wire.TypeAppend, encode)
	if err = decodeInto(resp, b, err); err == nil && resp.Success {
		p.recordHeartbeatTrip(time.Since(sent))
		p.pauseHeartbeats(args.Term, sent)
	}
	if err == nil && resp.Term > args.Term {
		p.newerTerm.Store(resp.Term)
	}
	return err
}

// appendOnce sends args on the present append stream and waits for the response.
func (t *Transport) appendOnce(
	ctx context.Context, p *peer, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, keepTrying bool,
) error {
	if !keepTrying {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, t.controlTimeout)
		defer cancel()
	}
	if err := t.awaitFitToLead(ctx); err != nil {
		return err
	}
	s, err := p.awaitAppendStream(ctx, keepTrying)
	if err != nil {
		return err
	}
	f := newAppendFuture(args, new(raft.AppendEntriesResponse), nil)
	if err := p.queueAppend(ctx, s, f); err != nil {
		return err
	}
	select {
	case <-f.done:
		if f.err == nil {
			*resp = *f.resp
		}
		return f.err
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-p.Life().Done():
		return transport.ErrNotMember
	}
}

// awaitFitToLead waits while this node gives way, because the others would commit entries
// without it. It also waits while the node rests, because a response to entries would keep it in office.
// Returning an error instead would make raft slow to send again.
func (t *Transport) awaitFitToLead(ctx context.Context) error {
	for t.GivesWay() || t.isResting() {
		if !life.Sleep(ctx, t.MaxBackoff()) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// InstallSnapshot sends a snapshot on a stream of its own. It waits for the peer as AppendEntries
// does, but fails when the stream breaks, since data cannot be read again.
func (t *Transport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	ctx, err := t.termContext(args.Term)
	if err != nil {
		return err
	}
	// The witness does not read the snapshot: a node that its register names has all that the
	// snapshot covers.
	if witness.Is(id) {
		newer, err := t.awaitWitnessAck(ctx, id, args.Term, args.LastLogIndex, false)
		*resp = raft.InstallSnapshotResponse{
			RPCHeader: args.RPCHeader,
			Term:      max(args.Term, newer),
			Success:   newer == 0,
		}
		return err
	}
	p := t.peer(id, target)
	select {
	case p.snapshotLock <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-p.Life().Done():
		return transport.ErrNotMember
	}
	defer func() { <-p.snapshotLock }()
	p.beginSnapshot(args)
	getCtx, cancel := ctx, context.CancelFunc(func() {})
	keepTrying := p.InConfiguration()
	if !keepTrying {
		getCtx, cancel = context.WithTimeout(ctx, t.DialTimeout())
	}
	s, err := p.Link(wire.Snapshot).AwaitStream(getCtx, keepTrying)
	cancel()
	if err != nil {
		return err
	}
	// The store keeps a snapshot only from its first read, so a newer one may have replaced it during
	// the dial. The stream then stays open for raft's next attempt. With another dial, that attempt
	// could lose the same race, and so could every later one.
	buffered := bufio.NewReader(data)
	if _, err := buffered.Peek(1); err != nil && args.Size > 0 {
		p.endSnapshot(s, err)
		return fmt.Errorf("reading snapshot: %w", err)
	}
	defer s.Fail(transport.ErrSnapshotDone)
	p.recordSnapshotSend(args)
	s.KeepWaitingWhile(func() bool { return t.keepsWaitingForSnapshot(args.Term) })
	b, err := s.SendSnapshot(ctx, func(b []byte) []byte { return wire.Encode(b, args) }, args.Size, buffered)
	p.endSnapshot(s, err)
	if err := decodeInto(resp, b, err); err != nil {
		return err
	}
	if resp.Success {
		p.recordSnapshotInstalled(args)
	}
	return nil
}

// leaderTerm is a term in which this node sends as leader.
type leaderTerm struct {
	term   uint64
	began  time.Time
	ctx    context.Context // ends with the cause errTermOver when the term is over
	cancel context.CancelCauseFunc
}

// termContext returns a context that lasts as long as this node leads the term, or errTermOver.
// Raft may start to send before LeaderTerm is called, so a term above the known one begins a new
// leaderTerm.
func (t *Transport) termContext(term uint64) (context.Context, error) {
	// Raft builds a request from several reads of the log, and a new leader may have changed the
	// log between them. Raft adopts that leader's term before it changes the log, so this check
	// catches such a request.
	if v := t.raft(); v != nil && v.CurrentTerm() > term {
		return nil, errTermOver
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.Life().Err() != nil:
		return nil, fault.ErrClosed
	case term <= t.mu.endedTerm || t.mu.leaderTerm != nil && term < t.mu.leaderTerm.term:
		return nil, errTermOver
	}
	t.beginTerm(term)
	return t.mu.leaderTerm.ctx, nil
}

// beginTerm records that this node leads term, and ends the term before. The caller holds t.mu, and
// the transport is open.
func (t *Transport) beginTerm(term uint64) {
	if r := t.mu.leaderTerm; r != nil {
		if r.term >= term {
			return
		}
		r.cancel(errTermOver)
	}
	r := &leaderTerm{term: term, began: time.Now()}
	r.ctx, r.cancel = context.WithCancelCause(t.Life())
	t.mu.leaderTerm = r
	t.ledTerm.Store(term)
	t.TryGo(func() { t.watchTermEnd(r) })
}

// EndTerm ends term and those before it.
func (t *Transport) EndTerm(term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.endedTerm = max(t.mu.endedTerm, term)
	if r := t.mu.leaderTerm; r != nil && r.term <= term {
		r.cancel(errTermOver)
		t.mu.leaderTerm = nil
		t.ledTerm.Store(0)
	}
}

// watchTermEnd polls raft, and ends the term when raft no longer leads in it. Calls of LeaderTerm
// and EndTerm usually come sooner, but their caller can miss a term that raft wins and loses quickly.
// That term's senders must not wait for a peer that is down permanently, because raft waits for its
// senders when it shuts down.
func (t *Transport) watchTermEnd(r *leaderTerm) {
	for range pace.Ticks(r.ctx, t.controlTimeout) {
		if v := t.raft(); v != nil && (v.State() != raft.Leader || v.CurrentTerm() != r.term) {
			t.EndTerm(r.term)
		}
	}
}

// LeaderTerm records that this node leads term. Sends of an older term that still wait return at
// once. EndTerm records that a term is over.
func (t *Transport) LeaderTerm(term uint64) {
	t.EndTerm(term - 1)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Life().Err() == nil && term > t.mu.endedTerm {
		t.beginTerm(term)
	}
}
