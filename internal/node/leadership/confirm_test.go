package leadership

import (
	"slices"
	"testing"
	"time"
)

// A quorum check during which the voters change still waits for their responses, and backs no read lease.
func TestRecountedQuorumCheckWaitsForResponses(t *testing.T) {
	inLeasing(t, 5, func(t *testing.T, b *bench, lead *testNode, term *Term) {
		const responseTime = 3 * testHeartbeat // The check is recounted after one heartbeat timeout.
		lead.late.Store(int64(responseTime))
		follower := b.nodes[(slices.Index(b.nodes, lead)+1)%len(b.nodes)]
		demoted := make(chan error, 1)
		time.AfterFunc(testHeartbeat/2, func() { demoted <- lead.Raft.DemoteVoter(follower.Server, 0, 0).Error() })
		start := time.Now()
		backed, err := term.confirmer.confirmWithLease(t.Context())
		if took := time.Since(start); err != nil || took < responseTime {
			t.Errorf("the check returned %v after %v, want nil after at least %v", err, took, responseTime)
		}
		if backed {
			t.Error("the recounted check backs a read lease")
		}
		if err := <-demoted; err != nil {
			t.Error(err)
		}
	})
}
