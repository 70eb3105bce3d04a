package celltest

import (
	"context"
	"testing"
	"time"
)

// When one of two nodes crashes and the witness takes 2.5 s per request, the survivor keeps its
// lock and accepts writes again within about three such requests.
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
		if _, err := p.Node(p.lead).Set(within(t, 3*response+time.Second), "/a", nil); err != nil {
			t.Error(err)
		}
		if held.Err() != nil {
			t.Errorf("the survivor lost its lock: %v", context.Cause(held))
		}
	}, withoutLog)
}

// The survivor of a two-node cell can add a new voter and remove the dead node while the witness is
// down.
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
