package transport

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// A way may pass what is small and lose the rest, as a tunnel does whose packets are smaller than both ends believe. Then a leader's
// heartbeats arrive and are answered, and its entries never do.

// carriesAfter is how many times its time-out an append stream lasts if anything gets through on it: who hears nothing ends it after one.
const carriesAfter = 2

const (
	lossesMax   = 3               // streams in a row that break soon after they were open, and with them questions without an answer
	narrowLasts = 5 * time.Minute // until a line is tried again on which something was lost
)

var errNarrow = errors.New("short messages arrive, and long ones are lost; check the MTU, and firewalls that drop large packets")

// carriesAge returns the age that a stream reaches only if something gets through on it.
func (t *Transport) carriesAge(p purpose) time.Duration {
	if p == wire.Snapshot {
		return snapshotSilence + carriesAfter*t.streamTimeout
	}
	return carriesAfter * t.streamTimeout
}

// carries reports whether the link has an open stream, and whether its age shows that data moves.
func (l *link) carries() (open, moves bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.s != nil, l.mu.s != nil && l.mu.s.age() > l.t.carriesAge(l.purpose)
}

// beginSnapshot notes that a snapshot waits for the peer.
func (p *peer) beginSnapshot(args *raft.InstallSnapshotRequest) {
	p.sends(&raft.AppendEntriesRequest{RPCHeader: args.RPCHeader, Term: args.Term})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.progress.needsSnapshot = true
}

// endSnapshot notes how the sending of a snapshot ended. Only a stream that broke early counts
// against the line. A refusal, or a snapshot that this node could not read, does not.
func (p *peer) endSnapshot(s *Stream, err error) {
	var refused *RemoteError
	broke := err != nil && !errors.As(err, &refused) && s.ctx.Err() != nil
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.mu.progress
	g.snapshotLost = broke && s.age() <= p.t.carriesAge(wire.Snapshot)
	if !g.snapshotLost {
		g.owed = time.Time{}
	}
}

// judge notes how a stream ended. If again and again none lasts on which something is asked, though each could be opened, then what is large
// is lost on this way, and another one may do. Called with l.mu held.
func (l *link) judge(s *Stream, lived time.Duration) {
	switch {
	case errors.Is(s.Reason(), errSnapshotDone), lived > l.t.carriesAge(l.purpose):
		l.mu.losses = 0
		if l.purpose == wire.Append {
			l.p.carried()
		}
	case s.deserted:
		l.mu.losses++
	}
	if l.mu.losses == lossesMax {
		l.mu.losses = 0
		l.p.narrow(s.by != "")
	}
}

// narrow notes that what is large is lost on the line to the peer, or on the way around it.
func (p *peer) narrow(relayed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l, now := &p.mu.line, time.Now()
	switch {
	case relayed:
		l.fault, l.notBefore = nil, time.Time{}
	case p.t.leads.Load() != 0 && now.Sub(p.mu.progress.heard) > p.t.streamTimeout:
		// It does not answer what is short either, so it is busy, or gone.
	default:
		l.fault, l.at, l.notBefore = errNarrow, now, now.Add(narrowLasts)
	}
}

// errRests means that this node has given up leadership a moment ago.
var errRests = errors.New("leadership was given up")

// Blocked tells for how long a server has answered heartbeats, while entries or a snapshot waited for it and no part of any arrived. However slow its line or
// its disk is, 0 is the answer as long as something moves.
func (t *Transport) Blocked(id raft.ServerID) time.Duration {
	t.mu.Lock()
	p := t.mu.peers[id]
	t.mu.Unlock()
	if p == nil {
		return 0
	}
	_, carries := p.links[wire.Append].carries()
	sendsSnapshot, snapshotMoves := p.links[wire.Snapshot].carries()
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.mu.progress
	if g.needsSnapshot {
		// Nothing tells whether a young stream carries, so it is trusted unless the last one was lost.
		carries = snapshotMoves || sendsSnapshot && !g.snapshotLost
	}
	if carries || g.owed.IsZero() || g.term != t.leads.Load() || time.Since(g.heard) > t.streamTimeout {
		return 0
	}
	return time.Since(g.owed)
}

// carried notes that entries were on their way to the peer until now.
func (p *peer) carried() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if g := &p.mu.progress; !g.owed.IsZero() {
		g.owed = time.Now()
	}
}

// Rest has this node neither lead nor stand for election for a while. It goes on to vote, and to follow.
func (t *Transport) Rest(d time.Duration) {
	until := time.Now().Add(d)
	t.rest.Store(&until)
}

func (t *Transport) rests() bool {
	until := t.rest.Load()
	return until != nil && time.Now().Before(*until)
}
