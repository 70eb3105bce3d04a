package leadership

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/level"
)

// leasing reports whether voters may be asked for read leases, and reads be answered from memory under them. While this node's disk
// hangs others are to take over, and votes must not wait for what it was promised.
func (t *Term) leasing() bool {
	return !t.retired.Load() && !t.node.Stalled() && t.node.Root().Level() >= level.LocalReads
}

// LocalIndex is ReadIndex for a node that may answer from memory: while this one has a lease nobody else can have acknowledged
// anything, and nobody need be asked. The index is read before the clock. See internal/protocol/readlease.
func (t *Term) LocalIndex(ctx context.Context) (uint64, error) {
	index := t.node.Raft.CommitIndex()
	lease := readlease.Lease(t.node.HeartbeatTimeout)
	left := time.Duration(t.leased.Load()) - t.node.Clock.Boot()
	if left > 0 {
		if left < lease/2 { // so that one who reads on and on never waits
			life.Wake(t.renew)
		}
		return index, nil
	}
	_, err := t.confirmer.lease(ctx)
	return index, err
}

// keepLease renews the lease when it is used, until the term ends.
func (t *Term) keepLease() {
	for {
		select {
		case <-t.renew:
			_, _ = t.confirmer.lease(t.ctx) // without it the lease runs out, and the next read asks
		case <-t.ctx.Done():
			return
		}
	}
}

// retire gives up what keeps others from being elected, so that a planned change of leaders need not wait: this node's own lease,
// then what members keep under it, and last the voters' word, that of the successor above all. What is not given up in time
// costs the successor that time and no more. resume takes leases up again, for a leader that stays.
func (t *Term) retire(ctx context.Context, successor raft.ServerID) (resume func()) {
	n, c := t.node, t.confirmer
	resume = func() { t.retired.Store(false) }
	t.retired.Store(true)
	c.mu.Lock() // a round that ends after this sees it
	t.leased.Store(0)
	number, leased := c.mu.number, c.mu.leased
	c.mu.retired = number
	c.mu.Unlock()
	if !leased {
		return resume
	}
	ctx, cancel := context.WithTimeout(ctx, c.readLeaseTime())
	defer cancel()
	if !t.caches.emptyMembers(ctx) {
		return resume
	}
	n.ReadLease.Release(t.number, number)
	payload := wire.AppendReadLease(nil, &wire.ReadLease{Term: t.number, Round: number})
	voters := n.voters()
	released := make(chan raft.ServerID, len(voters))
	for _, id := range voters {
		if id != n.Server {
			n.TryGo(func() {
				if _, err := n.Peers.Call(ctx, id, wire.KindReadLease, payload); err == nil {
					released <- id
				}
			})
		}
	}
	ready := false
	for missing := len(voters) / 2; missing > 0 || !ready; missing-- { // with this node a majority
		select {
		case id := <-released:
			ready = ready || id == successor
		case <-ctx.Done():
			return resume
		}
	}
	return resume
}

func (c *confirmer) readLeaseTime() time.Duration {
	return readlease.Time(readlease.Lease(c.term.node.HeartbeatTimeout))
}

// AnswerReadLease is AnswerConfirm with a promise, which comes before the look at the term: a vote that was given earlier has changed
// that, and a later one waits. Only a leader that raft follows now is promised anything: who has given it up is about to vote for
// another.
func AnswerReadLease(r *raft.Raft, t *readlease.Voter, room wire.Room, question []byte) ([]byte, error) {
	q, err := wire.ParseReadLease(question)
	if err != nil {
		return nil, err
	}
	promised := false
	switch {
	case r == nil || r.CurrentTerm() != q.Term: // nothing is promised to a leader of the past
	case q.For == 0:
		t.Release(q.Term, q.Round)
	case follows(r):
		promised = t.Promise(q.For, q.Term, q.Round)
	}
	answer := answerConfirm(r, room, q.Term)
	if promised && answer[0] != 0 {
		answer[0] |= confirmReadLease
	}
	return answer, nil
}

// follows reports whether raft knows a leader of its term, or is that.
func follows(r *raft.Raft) bool {
	leader, _ := r.LeaderWithID()
	return leader != ""
}

// awaitOldLeases delays a change of members until no read lease is left from before the previous change:
// majorities of configurations that are one change apart share a voter, those of others need not.
func (c *changer) awaitOldLeases(ctx context.Context) error {
	n := c.term.node
	c.term.confirmer.mu.Lock()
	leased := c.term.confirmer.mu.leased
	c.term.confirmer.mu.Unlock()
	c.mu.Lock()
	last := c.mu.last
	c.mu.Unlock()
	if !leased || last == 0 {
		return nil // a round that begins now looks at the configuration as it is now
	}
	for left := time.Duration(1); left > 0; {
		if left = last + readlease.Time(readlease.Max) - n.Clock.Boot(); left > 0 {
			if err := n.Pause(ctx, left); err != nil {
				return err
			}
		}
	}
	return nil
}
