package consensus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// errNoRaftAnswer means that raft did not respond before the stream ended.
var errNoRaftAnswer = errors.New("raft gave no answer")

// decodeRPC decodes a frame into an RPC for raft. It checks that the header names the server at the
// other end, and that raft can decode the content, because raft panics if it cannot.
func (s *inbound) decodeRPC(typ wire.Type, payload []byte) (raft.RPC, error) {
	var m raft.WithRPCHeader
	var err error
	// Raft would try to read the snapshot's content, which only a snapshot stream carries.
	if typ == wire.TypeSnapshot && s.purpose != wire.Snapshot {
		return raft.RPC{}, fmt.Errorf("%w: type %d on a %s stream", wire.ErrFrame, typ, s.purpose)
	}
	switch typ {
	case wire.TypeAppend, wire.TypeCommitNotice:
		var req *raft.AppendEntriesRequest
		req, err = decodeRequest[raft.AppendEntriesRequest](payload)
		if err == nil {
			err = checkEntries(req)
		}
		m = req
	case wire.TypeVote:
		m, err = decodeRequest[raft.RequestVoteRequest](payload)
	case wire.TypePreVote:
		m, err = decodeRequest[raft.RequestPreVoteRequest](payload)
	case wire.TypeTimeoutNow:
		m, err = decodeRequest[raft.TimeoutNowRequest](payload)
	case wire.TypeSnapshot:
		var req *raft.InstallSnapshotRequest
		req, err = decodeRequest[raft.InstallSnapshotRequest](payload)
		if err == nil {
			err = checkConfiguration(req.Configuration)
		}
		m = req
	default:
		return raft.RPC{}, fmt.Errorf("%w: type %d on a %s stream", wire.ErrFrame, typ, s.purpose)
	}
	if err != nil {
		return raft.RPC{}, err
	}
	if id := m.GetRPCHeader().ID; string(id) != string(s.from) {
		return raft.RPC{}, fmt.Errorf("%w: %s speaks for %q", fault.ErrPermission, s.from, id)
	}
	s.t.recordTerm(m)
	if req, ok := m.(*raft.AppendEntriesRequest); ok {
		s.recordLeaderCommit(req.LeaderCommitIndex)
	}
	switch req := m.(type) {
	case *raft.RequestVoteRequest:
		req.ID = []byte(s.t.cfg.Candidates.CandidateAlias(s.from))
	case *raft.RequestPreVoteRequest:
		req.ID = []byte(s.t.cfg.Candidates.CandidateAlias(s.from))
	}
	return raft.RPC{Command: m}, nil
}

// checkEntries refuses entries that would make raft panic: unknown types, and configurations that
// cannot be decoded. It also refuses gaps between entries.
func checkEntries(req *raft.AppendEntriesRequest) error {
	for i, l := range req.Entries {
		if want := req.PrevLogEntry + 1 + uint64(i); l.Index != want {
			return fmt.Errorf("%w: entry %d where %d is due", wire.ErrMessage, l.Index, want)
		}
		switch l.Type {
		case raft.LogCommand, raft.LogNoop, raft.LogBarrier:
		case raft.LogConfiguration:
			if err := checkConfiguration(l.Data); err != nil {
				return fmt.Errorf("entry %d: %w", l.Index, err)
			}
		default:
			return fmt.Errorf("%w: entry %d has type %d", wire.ErrMessage, l.Index, l.Type)
		}
	}
	return nil
}

// MaxConfiguration bounds an encoded configuration in bytes. Decoding one can take hundreds of
// times its size, and there is room for more than a hundred members.
const MaxConfiguration = 24 << 10

// checkConfiguration checks that raft can decode a configuration. Raft's decoder panics on bad
// bytes, and has no variant that returns an error.
func checkConfiguration(b []byte) (err error) {
	if len(b) > MaxConfiguration {
		return fmt.Errorf("%w: configuration of %d bytes, at most %d are allowed", wire.ErrMessage, len(b), MaxConfiguration)
	}
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: configuration: %v", wire.ErrMessage, r)
		}
	}()
	raft.DecodeConfiguration(b)
	return nil
}

// answerHeartbeat responds to a heartbeat without waiting for raft's main goroutine, which may be
// busy with the disk, and tells raft of the contact later. It does so only if this node already
// follows the sender in the sender's term, because then a heartbeat changes nothing. Otherwise it
// reports false, and the heartbeat goes through raft's main goroutine. Raft's own fast path is
// unsafe: it changes term and state while the main goroutine is at work.
func (s *inbound) answerHeartbeat(id uint64, rpc raft.RPC) bool {
	req, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if !ok || !isHeartbeat(req) || !s.t.isFollowerOf(req) {
		return false
	}
	if s.chooseHeartbeatRate() {
		s.heartbeatTerm = 0 // The next gap is a pause, and says nothing about the network.
	}
	select {
	case s.t.answeredHeartbeats <- req:
	default: // a heartbeat is queued already, and tells raft the same
	}
	resp := &raft.AppendEntriesResponse{
		RPCHeader: s.t.responseHeader(req.ProtocolVersion),
		Term:      req.Term,
		Success:   true,
	}
	s.sendRaftResponse(id, raft.RPCResponse{Response: resp})
	return true
}

// responseHeader returns the header of a response that the transport gives in raft's place.
func (t *Transport) responseHeader(version raft.ProtocolVersion) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: version, ID: []byte(t.Server()), Addr: []byte(t.Address)}
}

// isFollowerOf reports whether raft follows the sender of req, in the term of req.
func (t *Transport) isFollowerOf(req *raft.AppendEntriesRequest) bool {
	v := t.raft()
	if v == nil || len(req.ID) == 0 || v.State() != raft.Follower || v.CurrentTerm() != req.Term {
		return false
	}
	_, leader := v.LeaderWithID()
	return string(leader) == string(req.ID)
}

// handleRaftRPC hands an RPC to raft and sends raft's response. It returns without a response when
// ctx ends.
func (s *inbound) handleRaftRPC(ctx context.Context, id uint64, rpc raft.RPC) {
	switch rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if err := s.t.cfg.Member.CheckDisk(ctx); err != nil {
			s.SendResult(id, nil, err) // Unlike a refusal, an error makes the candidate ask the witness at once.
			return
		}
	}
	c := make(chan raft.RPCResponse, 1)
	rpc.RespChan = c
	// The Raft leader may be changing. This node may also have got a vote without knowing it, and
	// refuses that vote until it has given its leader up.
	s.t.ResumeHeartbeats()
	if _, handover := rpc.Command.(*raft.TimeoutNowRequest); handover {
		s.t.joinCampaign(nil)
	}
	decided := func() {}
	if _, vote := rpc.Command.(*raft.RequestVoteRequest); vote && s.t.cfg.ReadLease != nil {
		var err error
		decided, err = s.t.cfg.ReadLease.Vote(ctx)
		if err != nil {
			return
		}
	}
	if !s.t.deliverToRaft(ctx, rpc) {
		decided()
		return
	}
	delivered := time.Now()
	select {
	case r := <-c:
		decided()
		// A slow vote lengthens the winner's timeouts, and with them the gaps between its heartbeats while
		// it stores its first entry. This node must wait as long, or it would depose the winner.
		if resp, ok := r.Response.(*raft.RequestVoteResponse); ok && resp.Granted {
			s.t.cfg.Patience.Observe(time.Since(delivered))
		}
		if resp, ok := r.Response.(*raft.RequestPreVoteResponse); ok {
			s.t.limitPreVote(s.from, rpc.Command.(*raft.RequestPreVoteRequest), resp)
		}
		s.sendRaftResponse(id, r)
	case <-ctx.Done():
		// Raft still decides on the request, so decided must wait for its response.
		s.t.TryGo(func() {
			select {
			case <-c:
				decided()
			case <-s.t.Life().Done():
			}
		})
	}
}

// decodeRequest decodes a request as the pointer that raft expects.
func decodeRequest[T wire.Message](payload []byte) (*T, error) {
	m, err := wire.Decode[T](payload)
	return &m, err
}

// sendRaftResponse sends raft's response to the request with the given id.
func (s *inbound) sendRaftResponse(id uint64, r raft.RPCResponse) {
	if r.Error != nil {
		s.SendResult(id, nil, r.Error)
		return
	}
	_, _ = s.Send(nil, nil, wire.TypeAnswer, id, func(b []byte) []byte {
		switch m := r.Response.(type) {
		case *raft.AppendEntriesResponse:
			return wire.Encode(b, m)
		case *raft.RequestVoteResponse:
			return wire.Encode(b, m)
		case *raft.RequestPreVoteResponse:
			return wire.Encode(b, m)
		case *raft.InstallSnapshotResponse:
			return wire.Encode(b, m)
		case *raft.TimeoutNowResponse:
			return wire.Encode(b, m)
		}
		return b // the other side fails to decode an empty response
	})
}

// deliverAppend hands an append to raft, without the entries that this node's newest snapshot
// covers. Raft may be installing a snapshot now, and what it covers is known only afterwards. So
// deliverAppend holds the log lock from reading the snapshot's index until raft has the request,
// and no snapshot is installed in between.
func (s *inbound) deliverAppend(rpc raft.RPC) bool {
	req := rpc.Command.(*raft.AppendEntriesRequest)
	if len(req.Entries) > 0 && s.t.snapshotsSinceAppend.Load() > 0 {
		s.t.snapshotsSinceAppend.Store(0)
	}
	if !s.lockLog() {
		return false
	}
	defer s.t.unlockLog()
	if !s.t.checkCovered(req) {
		return false
	}
	s.t.skipCovered(req)
	return s.t.deliverToRaft(s.Life(), rpc)
}

// lockLog waits until this stream alone may hand entries or a snapshot to raft. It reports false if
// the stream broke first.
func (s *inbound) lockLog() bool {
	select {
	case s.t.logLock <- struct{}{}:
		return true
	case <-s.Life().Done():
		return false
	}
}

func (t *Transport) unlockLog() { <-t.logLock }

// skipCovered hides from raft all that a request says about entries which this node's newest snapshot
// covers. Raft would look for them in its log, or compare them with a log that the snapshot has
// replaced, and refuse the request. Covered entries are committed, so the leader has the same ones,
// and the rest of the request follows the last of them.
func (t *Transport) skipCovered(req *raft.AppendEntriesRequest) {
	index, term := t.cfg.Disk.Covered()
	if req.PrevLogEntry > index || req.PrevLogEntry == index && req.PrevLogTerm != term {
		return
	}
	n := min(index-req.PrevLogEntry, uint64(len(req.Entries)))
	req.PrevLogEntry, req.PrevLogTerm, req.Entries = index, term, req.Entries[n:]
	// If the state machine has refused the snapshot, raft keeps the old log until the node has stopped.
	if v := t.raft(); v == nil || v.AppliedIndex() >= index {
		req.PrevLogEntry, req.PrevLogTerm = 0, 0 // Raft then checks no previous entry.
	}
}
