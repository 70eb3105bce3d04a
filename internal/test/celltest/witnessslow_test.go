package celltest

import (
	"context"
	"testing"
	"time"
)

// When the follower of a two-node cell crashes, the other node keeps its lock, even if the external
// store that breaks ties responds slowly.
func TestSurvivorKeepsLockWithSlowWitnessStore(t *testing.T) {
	t.Parallel()
	const response = 2500 * time.Millisecond
	inPair(t, func(t *testing.T, p testPair) {
		held := mustLock(t, p.Node(p.lead), "/job").Context()
		p.store.setGate(func(ctx context.Context, _ string, _ bool) error {
			select {
			case <-time.After(response):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
		time.Sleep(40 * time.Second) // The Raft leader checks the witness every 10 s.

		p.Crash(p.other)
		// Writes pause while the survivor makes up to three requests to the store.
		if _, err := p.Node(p.lead).Set(within(t, 3*response+time.Second), "/a", nil); err != nil {
			t.Error(err)
		}
		if held.Err() != nil {
			t.Errorf("the survivor lost its lock: %v", context.Cause(held))
		}
	}, withoutLog)
}

// An operator can replace the dead node of a two-node cell even if the external store whose vote
// gave the survivor a quorum has since gone down.
func TestLoneNodeChangesVotersWhileWitnessStoreIsDown(t *testing.T) {
	t.Parallel()
	inPair(t, func(t *testing.T, p testPair) {
		survivor, lost := p.Node(p.lead), p.Node(p.other).Status().ID
		p.Crash(p.other)
		mustSet(t, survivor, "/a", "")
		p.store.change(func() { p.store.down = true })
		time.Sleep(15 * time.Second) // The survivor's next check of the witness fails.

		added := p.Node(p.Add())
		awaitReady(t, added)
		if err := survivor.RemoveMember(within(t, time.Minute), lost); err != nil {
			t.Fatal(err)
		}
		mustSet(t, added, "/a", "")
	}, withoutLog)
}
