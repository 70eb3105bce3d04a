package transport

import (
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// catchUpSilence is for how long a member that was sent a snapshot may be silent until nobody waits for it any more.
const catchUpSilence = 30 * time.Second

// progress is what a leader knows about a peer's log, from answers in its own term only.
type progress struct {
	term   uint64         // of what follows
	header raft.RPCHeader // as raft sends it in this term
	match  uint64         // the peer's log equals ours up to here
	own    uint64         // highest matched entry that is itself of this term; 0 = none
	heard  time.Time
	taking uint64    // last entry of the snapshot that it was sent last, in this term
	given  int64     // size of that; 0 = it was sent none
	owed   time.Time // since when entries wait to be taken, and no part of any has been; zero = none wait. See Blocked

	needsSnapshot bool // what waits to be taken is a snapshot
	snapshotLost  bool // the last stream with that snapshot broke before anything was known to move
}

// sends notes that raft sends args to the peer.
func (p *peer) sends(args *raft.AppendEntriesRequest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if args.Term > p.mu.progress.term {
		heard := p.mu.progress.heard
		p.mu.progress = progress{term: args.Term, header: args.RPCHeader, heard: heard}
	}
	if p.mu.progress.owed.IsZero() {
		p.mu.progress.owed = time.Now()
	}
}

// heard notes that the peer answered.
func (p *peer) heard() {
	if p.t.c.Witness != nil {
		defer p.t.moved.ring()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.mu.progress
	now := time.Now()
	if now.Sub(g.heard) > p.t.streamTimeout && !g.owed.IsZero() {
		g.owed = now // it was away, and took nothing for that reason
	}
	g.heard = now
}

// acked notes the answer to a request whose last entry, or whose previous entry if it had none, was (index, entryTerm).
// It reports whether more may now be known to be committed.
func (p *peer) acked(term, index, entryTerm uint64, success bool) bool {
	if p.t.c.Witness != nil {
		defer p.t.moved.ring()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.mu.progress
	g.heard, g.owed = time.Now(), time.Time{}
	g.needsSnapshot, g.snapshotLost = false, false
	if !success || g.term != term {
		return false
	}
	g.match = max(g.match, index)
	p.rememberCommitted()
	if entryTerm == term && index > g.own {
		g.own = index
		return true
	}
	return false
}

// installs notes that a snapshot is being sent to the peer. When it has that it goes on with the next entry.
func (p *peer) installs(args *raft.InstallSnapshotRequest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.mu.progress
	if args.Term > g.term {
		*g = progress{term: args.Term, header: args.RPCHeader, heard: g.heard}
	}
	if args.Term == g.term {
		g.taking, g.given = args.LastLogIndex, args.Size
	}
}

// Catching is how far a member is that was sent a snapshot in this node's term.
type Catching struct {
	Has   uint64 // the last entry that it has, or will have with the snapshot that is on its way to it
	Bytes int64  // size of that snapshot
}

// CatchingUp gives the members that were sent a snapshot in the term that this node leads, but for those that are silent.
func (t *Transport) CatchingUp() (list []Catching) {
	term := t.leads.Load()
	t.mu.Lock()
	peers := slices.Collect(maps.Values(t.mu.peers))
	t.mu.Unlock()
	for _, p := range peers {
		p.mu.Lock()
		g := p.mu.progress
		p.mu.Unlock()
		if term > 0 && g.term == term && g.given > 0 && time.Since(g.heard) < catchUpSilence && p.isListed() {
			list = append(list, Catching{max(g.match, g.taking), g.given})
		}
	}
	return list
}

// installed notes that the peer took a snapshot.
func (p *peer) installed(args *raft.InstallSnapshotRequest) {
	p.acked(args.Term, args.LastLogIndex, args.LastLogTerm, true)
}

// Matched gives the last index that the server acknowledged in the term that this node leads, and how long ago it last
// answered anything. ok is false if this node does not lead or the server has not been sent anything yet.
func (t *Transport) Matched(id raft.ServerID) (index uint64, lastContact time.Duration, ok bool) {
	if witness.Is(id) {
		return t.witnessMatched()
	}
	t.mu.Lock()
	p := t.mu.peers[id]
	t.mu.Unlock()
	term := t.leads.Load()
	if p == nil || term == 0 {
		return 0, 0, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.mu.progress
	if g.term != term || g.heard.IsZero() {
		return 0, 0, false
	}
	return g.match, time.Since(g.heard), true
}

// Level gives the feature level that a server claimed when it was last dialled, 0 if it never was.
func (t *Transport) Level(id raft.ServerID) uint32 {
	t.mu.Lock()
	p := t.mu.peers[id]
	t.mu.Unlock()
	if p == nil {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.level
}

// NotifyCommit tells the followers that entries up to commit are committed, without waiting for the next entry or for raft's
// CommitTimeout. It never blocks; commit notices that follow each other closely merge.
func (t *Transport) NotifyCommit(commit uint64) {
	for {
		old := t.commit.Load()
		if old >= commit {
			return
		}
		if t.commit.CompareAndSwap(old, commit) {
			break
		}
	}
	var few [8]*peer
	peers := few[:0]
	t.mu.Lock()
	for _, p := range t.mu.peers {
		peers = append(peers, p)
	}
	t.mu.Unlock()
	for _, p := range peers {
		p.links[wire.Append].poke()
		p.mu.Lock()
		p.rememberCommitted()
		p.mu.Unlock()
	}
}

// poke makes the writer of the open stream look for something to write.
func (l *link) poke() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.s != nil {
		signal(l.mu.s.wake)
	}
}

// commitNoticeOf gives the commit index to tell a peer, and reports whether there is one above what it was told.
//
// The bound is what makes a commit notice safe: a follower commits up to min(LeaderCommitIndex, its own last index), and beyond
// the last entry of this very term that it acknowledged its log may hold entries of a deposed leader.
func commitNoticeOf(g *progress, commit, told uint64) (uint64, bool) {
	c := min(commit, g.own)
	return c, c > told
}

// composeCommitNotice adds a commit notice to what the append stream s is about to write, if there is something to tell. It runs at the
// moment of writing, so that one notice serves all commits since the last one, and none is sent when an append says the
// same.
func (p *peer) composeCommitNotice(s *Stream, b []byte) []byte {
	t := p.t
	term := t.leads.Load()
	if term == 0 {
		return b
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.mu.progress
	if g.term != term {
		return b
	}
	c, ok := commitNoticeOf(g, t.commit.Load(), s.told.Load())
	if !ok {
		return b
	}
	if v := t.raft(); v != nil && (v.State() != raft.Leader || v.CurrentTerm() != term) {
		return b
	}
	s.told.Store(c)
	start := len(b)
	b = wire.BeginFrame(b, wire.TypeCommitNotice, 0)
	b = wire.AppendAppendEntries(b, &raft.AppendEntriesRequest{
		RPCHeader:         g.header,
		Term:              term,
		PrevLogEntry:      g.own,
		PrevLogTerm:       term,
		LeaderCommitIndex: c,
	})
	wire.EndFrame(b, start)
	return b
}
