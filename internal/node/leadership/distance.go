package leadership

import (
	"math"
	"time"

	"github.com/hashicorp/raft"
)

// A Raft leader that is far from the other voters slows down every call, for as long as it leads. So
// a handover prefers a successor that is near a quorum. The confirm rounds measure the distances, so
// that takes no message of its own.

// distantMargin keeps the differences within one region from making a voter distant.
const distantMargin = 5 * time.Millisecond

// recordRoundTrip records how long the voter took to respond in a confirm round. One response at most
// doubles the recorded time, so that a pause does not make the voter distant.
func (p *confirmPeer) recordRoundTrip(took time.Duration) {
	if before := time.Duration(p.roundTrip.Load()); before > 0 {
		took = min(took, 2*before)
	}
	p.roundTrip.Store(int64(max(took, 1)))
}

// isDistant reports whether a quorum responds to this node in less than half the time that the voter
// takes. Such a voter is far from that quorum too. Being near this node proves nothing, because both
// may be in a region that has a minority of the votes.
func (c *confirmer) isDistant(id raft.ServerID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	own := time.Duration(math.MaxInt64) // A voter may be too distant to respond in time.
	if p := c.mu.peers[id]; p != nil && p.roundTrip.Load() > 0 {
		own = time.Duration(p.roundTrip.Load())
	}
	sooner := 1 // this node
	for _, p := range c.mu.peers {
		if d := time.Duration(p.roundTrip.Load()); d > 0 && 2*d+distantMargin < own {
			sooner++
		}
	}
	return 2*sooner > len(c.mu.peers)+1
}
