package transport

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Raft's election timer runs while the candidate and then each voter store a term and a vote, which is
// up to eight flushes in a row. On slow disks, every term would be given up just before it is won. So
// the timer is held while a quorum has promised its votes (AwaitsVotes):
//
//   - A voter promises its vote by granting a pre-vote. A handover has none, so all voters count.
//   - The promise ends if the vote is refused or the request fails, so a split vote is noticed at once.
//   - It also ends if the voter is much slower than the candidate was. The voter's disk may hang, and
//     the candidate may have the only log that can win, so it must ask the others again.
//
// A cell with a witness does without this, because its next campaign can bypass a slow voter.

// campaign is one attempt of this node to become the Raft leader.
type campaign struct {
	request  any    // the pre-vote request, which raft sends to all voters, or the request to take over
	term     uint64 // the term that it may begin
	began    time.Time
	promises sync.Map // raft.ServerID -> whether its promise still holds
}

// joinCampaign returns the campaign to which request belongs, and forgets any other.
func (t *Transport) joinCampaign(request any) *campaign {
	if old, r := t.campaign.Load(), t.raft(); old.request != request && r != nil {
		t.campaign.CompareAndSwap(old, &campaign{request: request, term: r.CurrentTerm() + 1, began: time.Now()})
		t.cfg.Member.UpdateElectionTimer()
	}
	return t.campaign.Load()
}

// voteWait returns how long to wait for a vote that is requested now. This node has made one or two
// writes by then, and the voter needs two.
func (c *campaign) voteWait() time.Duration { return 3 * time.Since(c.began) }

// addPromise records a voter's promise, unless that has ended already.
func (t *Transport) addPromise(c *campaign, id raft.ServerID) {
	c.promises.LoadOrStore(id, true)
	t.cfg.Member.UpdateElectionTimer()
}

// watchPromise is called when a vote is requested. The caller reports the outcome to answered.
func (t *Transport) watchPromise(id raft.ServerID, handover bool) (answered func(granted bool)) {
	c := t.campaign.Load()
	if handover {
		t.addPromise(c, id)
	}
	settle := func(holds bool) {
		c.promises.Store(id, holds)
		t.cfg.Member.UpdateElectionTimer()
	}
	// Raft's timer starts over when it is released, and covers the rest of the wait.
	expiry := time.AfterFunc(c.voteWait()-t.controlTimeout, func() { settle(false) })
	return func(granted bool) {
		if expiry.Stop() {
			settle(granted)
		}
	}
}

// AwaitsVotes reports whether this node is a candidate that a quorum has promised to elect.
func (t *Transport) AwaitsVotes() bool {
	if r := t.raft(); r == nil || r.State() != raft.Candidate || t.cfg.Witness != nil {
		return false
	}
	c, others, promised := t.campaign.Load(), t.otherVoters(), 0
	for _, id := range others {
		if holds, _ := c.promises.Load(id); holds == true {
			promised++
		}
	}
	return promised > 0 && 2*promised >= len(others)
}
