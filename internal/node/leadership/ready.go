package leadership

import (
	"context"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// IsReady reports whether the new member server may report that it is ready; votes.Table.IsReady has
// the rule. committed is the configuration that this node has applied.
//
// IsReady probes the voters, because a voter that was killed a moment ago still looks reachable. It
// returns true as soon as enough voters have responded, so a healthy cell pays one round trip.
func (t *Term) IsReady(ctx context.Context, server raft.ServerID, committed raft.Configuration) bool {
	n := t.node
	var probes sync.WaitGroup
	defer probes.Wait()
	timeout := max(2*n.HeartbeatTimeout, n.Patience.Timeout())
	probing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	witnessID, others := witness.In(committed, n.Server)
	alive := []raft.ServerID{n.Server}
	isReady := func() bool {
		// The next Raft leader may undo a change of votes that is not committed.
		latest := n.latestConfiguration()
		latestWitness, latestOthers := witness.In(latest, n.Server)
		return latestWitness == witnessID && slices.Equal(latestOthers, others) &&
			t.changer.readTable(latest).IsReady(server, alive) && t.Stands()
	}
	results := make(chan raft.ServerID, len(others)) // "" for a voter that has not responded
	for _, id := range others {
		probes.Go(func() {
			if _, _, err := t.confirmer.askVoter(probing, id, nil); err != nil {
				// A distant voter may miss every probe. It is never demoted while it responds to
				// heartbeats, so it must count as alive, or server would wait forever.
				_, silent, heard := n.Peers.Matched(id)
				if probing.Err() == nil || ctx.Err() != nil || !heard || silent > timeout/2 {
					id = ""
				}
			}
			results <- id
		})
	}
	for range others {
		if isReady() {
			return true
		}
		if id := <-results; id != "" {
			alive = append(alive, id)
		}
	}
	return isReady()
}
