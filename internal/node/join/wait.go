package join

import (
	"math/rand/v2"
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/leadership"
)

// founderProbeInterval is the time between two questions of awaitFounders.
const founderProbeInterval = 250 * time.Millisecond

// awaitFounders delays the next round of a node that cannot bootstrap the cell, because seven nodes
// have smaller IDs. A round opens a connection to every replica, so the rounds of a large fleet
// cost the square of its size. Instead the node asks one of the initial members (the nodes that
// bootstrap), and returns when that initial member has a Raft leader or is gone, or after
// IntervalMax.
//
// The node takes no step because of these responses. Every step still follows from a full round,
// and the argument in doc.go allows any delay between two rounds.
func (r *Joiner) awaitFounders(addrs []string, lastRound map[string]PollResult) {
	life := r.config.Life
	for end := time.Now().Add(pace.Jitter(IntervalMax)); time.Now().Before(end); {
		if life.Pause(life.Life(), pace.Jitter(founderProbeInterval)) != nil {
			return
		}
		addr := addrs[rand.N(len(addrs))]
		if _, h := r.pollAddr(addr, nil); h.Err != nil || h.Led || h.Server != lastRound[addr].Server {
			return
		}
	}
}

// CellFull returns the refusal of a full cell, if that is why this node is no member yet, and nil
// otherwise. The result has the text of the refusal alone, and also matches waitErr, the error with
// which a caller gave up waiting.
func (r *Joiner) CellFull(waitErr error) error {
	if refusal := r.NotJoinedReason(); leadership.IsCellFull(refusal) {
		return cellFullError{refusal, waitErr}
	}
	return nil
}

type cellFullError struct{ refusal, waitErr error }

func (e cellFullError) Error() string   { return e.refusal.Error() }
func (e cellFullError) Unwrap() []error { return []error{e.refusal, e.waitErr} }
