package member

import (
	"testing"
	"time"
)

// When one of three voters is dead, a new Raft leader reports that the cell tolerates no further
// failure, even before that leader is ready to serve requests.
func TestNewLeaderReportsFaultToleranceBeforeItIsReady(t *testing.T) {
	inThree(t, func(t *testing.T, nodes []*Node, lead *Node) {
		lost := nodes[0]
		if lost == lead {
			lost = nodes[1]
		}
		if got := lead.Tolerated(); got != 1 {
			t.Errorf("of three voters %d may fail, want 1", got)
		}
		lost.Stop()
		<-lost.Done()
		time.Sleep(5 * time.Second)
		lead.proposer.setRoute(route{ctx: lead.Life()})
		if got := lead.Tolerated(); got != 0 {
			t.Errorf("of three voters with a dead one %d may fail, want 0", got)
		}
	})
}
