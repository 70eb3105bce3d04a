package transport

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// raft takes the witness for a voter like others. What it asks is answered here, and nothing is ever dialled for it.

// refusedLong is for how long the other node may refuse its vote until the witness is asked all the same. A leader that is well, and is not
// heard here, goes on alone long before that. One whose disk hangs does not, and refuses for ever.
const refusedLong = time.Second

// witnessVote asks the witness for its vote, unless the other node answers. The pre-vote does it already, so that a slow register
// outlasts raft's patience only once: the next pre-vote of the same term, and the vote, find the answer here.
func (t *Transport) witnessVote(id raft.ServerID, term uint64, last witness.Position) (granted bool, newer uint64, err error) {
	v := t.c.Witness
	if v == nil {
		return false, 0, witness.ErrNoRegister
	}
	if t.rests() {
		return false, 0, errRests
	}
	if t.c.ReadLease != nil {
		if err := t.c.ReadLease.Wait(t.ctx); err != nil {
			return false, 0, err
		}
	}
	// An answer counts if it came to this attempt, and not to the one before, since when the other may have died.
	begun := time.Now().Add(-t.noticeTimeout / 40)
	if !v.Alone(id, term) && !t.needsWitness(begun) {
		return false, 0, t.ctx.Err()
	}
	if barred := t.barred.Load(); barred != 0 && !v.Alone(id, term) && time.Since(time.Unix(0, barred)) < barredFor && t.raft().LastContact().UnixNano() < barred {
		return false, 0, nil
	}
	granted, newer, err = v.Vote(t.ctx, id, t.Server(), term, last)
	t.barred.Store(0)
	if err == nil && !granted && newer <= term {
		t.barred.Store(time.Now().UnixNano())
	}
	return granted, newer, err
}

// needsWitness reports whether a candidate should take the witness's vote, by the answers since begun.
//
// Beside two other voters, the candidate needs the vote of one of them as well. If it took the
// witness's vote without that, it would keep out the node that can win.
func (t *Transport) needsWitness(begun time.Time) bool {
	if len(t.otherVoters()) > 1 {
		return t.awaitBell(&t.backed, begun, t.noticeTimeout)
	}
	if !t.awaitBell(&t.polled, begun, t.noticeTimeout/4) {
		return t.ctx.Err() == nil
	}
	since := t.refused.Load()
	return since != 0 && time.Since(time.Unix(0, since)) >= max(refusedLong, 5*t.c.Heartbeat)
}

// awaitBell reports whether b has rung after begun, and waits at most for patience until it does.
func (t *Transport) awaitBell(b *bell, begun time.Time, patience time.Duration) bool {
	rung := b.next()
	if b.at.Load() > begun.UnixNano() {
		return true
	}
	timer := time.NewTimer(patience)
	defer timer.Stop()
	select {
	case <-rung:
		return true
	case <-timer.C:
	case <-t.ctx.Done():
	}
	return false
}

// otherVoters returns the voters beside this node and the witness.
func (t *Transport) otherVoters() []raft.ServerID {
	r := t.raft()
	if r == nil {
		return nil
	}
	f := r.GetConfiguration()
	if f.Error() != nil {
		return nil
	}
	_, others := witness.In(f.Configuration(), t.Server())
	return others
}

// barredFor is for how long the register is not asked again by a node that lacks what the other one has, unless it has heard a leader
// since. It waits for that other one, perhaps for days, and stands for election several times a second.
const barredFor = 10 * time.Second

// takesMost is for how many heartbeat time-outs a voter may take none of the entries that wait for it.
const takesMost = 3

// Progress is how far a voter is in the term that this node leads, and for how long it has been silent, counted from the beginning of the
// term if it has said nothing in it. One that answers and takes no entries counts as silent, too: its disk hangs, or it gets only what is
// short.
func (t *Transport) Progress(id raft.ServerID) (p witness.Progress, silent time.Duration) {
	t.mu.Lock()
	peer, term, began := t.mu.peers[id], t.leads.Load(), time.Now()
	if t.mu.leaderTerm != nil {
		began = t.mu.leaderTerm.began
	}
	t.mu.Unlock()
	silent = time.Since(began)
	if peer == nil || term == 0 {
		return p, silent
	}
	peer.mu.Lock()
	defer peer.mu.Unlock()
	g := &peer.mu.progress
	if g.term == term {
		p = witness.Progress{Match: g.match, Own: g.own}
	}
	silent = min(silent, time.Since(g.heard))
	if waits := time.Since(g.owed); g.term == term && !g.owed.IsZero() && waits > takesMost*t.c.Heartbeat {
		silent = max(silent, waits)
	}
	return p, silent
}

// beside is what all voters beside this node and the witness have, and for how long one of them has been silent.
func (t *Transport) beside() (match uint64, silent time.Duration) {
	for i, id := range t.otherVoters() {
		p, s := t.Progress(id)
		if i == 0 || p.Match < match {
			match = p.Match
		}
		silent = max(silent, s)
	}
	return match, silent
}

// witnessAppend answers for the witness. Entries are acknowledged when the other node has them, or when this one is alone. Until then raft
// waits, as it does for a peer that is down.
func (t *Transport) witnessAppend(id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	ctx, err := t.termContext(args.Term)
	if err != nil {
		return err
	}
	index := args.PrevLogEntry
	if n := len(args.Entries); n > 0 {
		index = args.Entries[n-1].Index
	}
	newer, err := t.witnessHas(ctx, id, args.Term, index, isHeartbeat(args))
	*resp = raft.AppendEntriesResponse{RPCHeader: args.RPCHeader, Term: max(args.Term, newer), LastLog: index, Success: newer == 0}
	return err
}

// witnessHas waits until the witness has everything up to index, or until it is known to be in a newer term. A sign of life it gives
// sooner: always, but while the register fails and the other node is silent. Then this node leads nobody, and raft finds that out.
func (t *Transport) witnessHas(ctx context.Context, id raft.ServerID, term, index uint64, heartbeat bool) (newer uint64, err error) {
	v, p := t.c.Witness, t.peer(id, "")
	for heartbeat && (t.rests() || t.c.Stalled != nil && t.c.Stalled()) { // the other node hears none either, and is to take over
		if err := p.links[wire.Control].rest(ctx, t.maxBackoff/2); err != nil {
			return 0, err
		}
	}
	for {
		moved := t.moved.next()
		var changed <-chan struct{}
		if v != nil {
			if newer := v.Newer(term); newer > 0 && !heartbeat {
				return newer, nil
			}
			match, silent := t.beside()
			if heartbeat {
				changed = v.Changed()
				if v.Alone(id, term) || v.View().Err == nil || silent < t.c.Heartbeat {
					return 0, nil
				}
			} else {
				var ok bool
				if ok, changed = v.Acknowledge(id, term, index, match); ok {
					return 0, nil
				}
			}
		}
		select {
		case <-moved:
		case <-changed:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		case <-p.ctx.Done():
			return 0, errNotMember
		}
	}
}

// witnessCall answers confirm rounds: while this node is alone nobody else can be elected. It promises no read lease.
func (t *Transport) witnessCall(ctx context.Context, id raft.ServerID, k wire.Kind, payload []byte) ([]byte, error) {
	v := t.c.Witness
	if v == nil || k != wire.KindConfirm && k != wire.KindReadLease || len(payload) < 8 {
		return nil, fmt.Errorf("%w: a witness answers no calls", ErrNotSent)
	}
	term := binary.LittleEndian.Uint64(payload)
	for {
		changed := v.Changed()
		if v.Alone(id, term) {
			return []byte{1}, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// answered notes that another server was asked for its vote, and answered.
func (t *Transport) answered(err error, granted bool) {
	if err != nil || t.c.Witness == nil {
		return
	}
	now, last := time.Now(), time.Unix(0, t.polled.at.Load())
	switch {
	case granted:
		t.refused.Store(0)
		t.backed.ring()
	case t.refused.Load() == 0 || now.Sub(last) > 5*t.noticeTimeout: // there was a leader in between
		t.refused.Store(now.UnixNano())
	}
	t.polled.ring()
}

// witnessMatched is Matched of a witness, which has what a holder has when it is needed: so it counts as there while its register is.
func (t *Transport) witnessMatched() (index uint64, silent time.Duration, ok bool) {
	if t.c.Witness == nil || t.leads.Load() == 0 {
		return 0, 0, false
	}
	view := t.c.Witness.View()
	switch {
	case view.Answer.IsZero():
		return 0, 0, false
	case view.Err != nil:
		return 0, time.Since(view.Answer), true
	}
	return t.raft().LastIndex(), 0, true
}
