package consensus

import (
	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// NotifyCommit tells the followers that entries up to commit are committed, without waiting for the
// next entry or for raft's CommitTimeout. It never blocks; commit notices that follow each other
// closely merge.
func (t *Transport) NotifyCommit(commit uint64) {
	for {
		old := t.commitIndex.Load()
		if old >= commit {
			return
		}
		if t.commitIndex.CompareAndSwap(old, commit) {
			break
		}
	}
	var few [8]*transport.Peer
	for _, record := range t.AppendPeers(few[:0]) {
		p := peerOf(record)
		if s := p.Link(wire.Append).CurrentStream(); s != nil {
			s.WakeWriter() // a commit notice may be due
		}
		p.mu.Lock()
		p.rememberCommitted()
		p.mu.Unlock()
	}
}

// commitIndexToSend returns the commit index for a commit notice to a peer, and reports whether it
// is above the index sent last.
//
// The bound makes a commit notice safe. A follower commits up to min(LeaderCommitIndex, its own
// last index). Beyond the last entry of this term that it has acknowledged, its log may hold
// entries of a deposed leader.
func commitIndexToSend(g *progress, commit, sent uint64) (uint64, bool) {
	c := min(commit, g.matchInTerm)
	return c, c > sent
}

// appendCommitNotice adds a commit notice to b, which the append stream s is about to write, if the
// peer can be told a higher commit index. It runs at the moment of writing. So one notice serves
// all commits since the last notice, and none is sent if an append carries the same index.
func (p *peer) appendCommitNotice(s *appendStream, b []byte) []byte {
	t := p.t
	term := t.ledTerm.Load()
	if term == 0 {
		return b
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.mu.progress
	if g.term != term {
		return b
	}
	c, ok := commitIndexToSend(g, t.commitIndex.Load(), s.sentCommitIndex.Load())
	if !ok {
		return b
	}
	if v := t.raft(); v != nil && (v.State() != raft.Leader || v.CurrentTerm() != term) {
		return b
	}
	s.sentCommitIndex.Store(c)
	start := len(b)
	b = wire.BeginFrame(b, wire.TypeCommitNotice, 0)
	b = wire.Encode(b, &raft.AppendEntriesRequest{
		RPCHeader:         g.header,
		Term:              term,
		PrevLogEntry:      g.matchInTerm,
		PrevLogTerm:       term,
		LeaderCommitIndex: c,
	})
	wire.EndFrame(b, start)
	return b
}
