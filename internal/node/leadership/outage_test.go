package leadership

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// confirmIn makes the Raft leader confirm its leadership with a quorum, and delays the other
// voters' responses by d.
func (s *testNode) confirmIn(t *testing.T, d time.Duration) {
	t.Helper()
	s.late.Store(int64(d))
	restore := time.AfterFunc(leaseTick/2, func() { s.late.Store(0) })
	defer restore.Stop()
	if _, err := s.term.Load().ReadIndex(t.Context()); err != nil {
		t.Fatal(err)
	}
	time.Sleep(leaseTick)
}

// A session with a 1.5 s lease does not expire while the Raft leader repeatedly loses its quorum
// for half a second.
func TestRepeatedOutagesExtendOnlyShortLeases(t *testing.T) {
	// The leader adds the lost time to the short lease. A long lease survives such outages anyway,
	// and must not be extended for each one.
	inCell(t, 3, func(t *testing.T, _ *bench, n *testNode) {
		const outage, outages = 500 * time.Millisecond, 6
		term := n.term.Load()
		// Let the leader adapt to slow quorum checks.
		for range 4 {
			n.confirmIn(t, outage)
		}
		short, long := n.session(1500*time.Millisecond, false), n.session(sessionLease, false)
		began := time.Now()
		for range outages {
			n.confirmIn(t, 0)
			n.confirmIn(t, outage)
		}
		n.confirmIn(t, 0)
		passed := time.Since(began)
		// If the outages counted, they would have used up the short lease.
		if !n.lives(short) {
			t.Fatal("the outages have used up the short lease")
		}
		tally, err := term.leases.closeAndTally(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		silence := make(map[uint64]time.Duration)
		for _, v := range tally.Sessions {
			silence[v.Session] = v.For
		}
		if silence[short] > passed-outages*outage || silence[long] < passed-2*outage {
			t.Errorf("after %v, the short lease was silent for %v and the long one for %v", passed, silence[short], silence[long])
		}
		if time.Sleep(2 * time.Second); n.lives(short) {
			t.Error("the short lease has not ended after the outages")
		}
	})
}

// A session that nobody renews still expires when the network between the Raft leader and its
// followers is constantly slow.
func TestShortLeaseExpiresDespiteSlowQuorumChecks(t *testing.T) {
	// The leader extends short leases after an outage, and must not take every slow response for
	// one.
	inCell(t, 3, func(t *testing.T, _ *bench, n *testNode) {
		id := n.session(time.Second, false)
		n.late.Store(int64(400 * time.Millisecond))
		defer n.late.Store(0)
		for began := time.Now(); n.lives(id); {
			if _, err := n.term.Load().ReadIndex(t.Context()); err != nil || time.Since(began) > 4*time.Second {
				t.Fatalf("the session lives after %v: %v", time.Since(began), err)
			}
		}
	})
}

// After a brief loss of quorum, the cell gives clients extra time to renew their leases, so that
// the outage does not make their sessions expire.
func TestOutageAtEndOfLeaseLeavesTimeToRenew(t *testing.T) {
	// The leader gets no requests, so it must notice the outage through a quorum check of its own.
	for phase := time.Duration(0); phase < auditInterval; phase += auditInterval / 4 {
		inCell(t, 3, func(t *testing.T, _ *bench, n *testNode) {
			// Vary the start relative to the leader's periodic audit of the members' states. The
			// result must not depend on the quorum checks that the audit happens to make.
			time.Sleep(phase)
			id := n.session(time.Second, false)
			time.Sleep(time.Second / 3)
			end := time.Now().Add(leaseWithMargin(time.Second) - time.Second/3 + 2*leaseTick)
			// Simulate the outage: the voters respond to each call only when the outage ends.
			for time.Now().Before(end) {
				n.late.Store(int64(time.Until(end)))
				time.Sleep(5 * time.Millisecond)
			}
			n.late.Store(0)
			time.Sleep(minPause)
			answer, err := n.term.Load().KeepAlive(t.Context(), &wire.KeepAlive{Sessions: []uint64{id}})
			if err != nil || answer[0] != wire.RenewAlive {
				t.Errorf("phase %v: the KeepAlive got %v, %v", phase, answer, err)
			}
		})
	}
}
