package member

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A change to the number of entries in flight, or to a limit that counts on it, keeps them in step.
func TestEntriesInFlightFitTheirBounds(t *testing.T) {
	const releasedTrailingFloor = 20 // The next Raft leader may run the last release.
	const otherEntries = 3           // a term's no-op, its barrier and a configuration or a new feature level
	if kept := min(trailingFloor, releasedTrailingFloor, trailingMin); entriesInFlight+otherEntries >= kept {
		t.Errorf("a deposed leader can have %d entries of its own, but only %d stay behind a snapshot",
			entriesInFlight+otherEntries, kept)
	}
	if entriesInFlight > storage.TailEntriesMax {
		t.Errorf("%d entries are in flight, but raft waits for the disk after %d", entriesInFlight, storage.TailEntriesMax)
	}
	if entriesInFlight >= proposerWorkers {
		t.Errorf("%d entries are in flight, but the proposer has only %d workers", entriesInFlight, proposerWorkers)
	}
}

// A write does not overtake the write before it, however late that write's worker reaches raft.
func TestOverlappingEntryWaitsForDelayedWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		nodes := foundOn(t, net, Config{}, "n0", "n1", "n2")
		net.Delay(20*time.Millisecond, 20*time.Millisecond)
		time.Sleep(2 * time.Second) // The heartbeats measure the distance.
		lead := nodes[slices.IndexFunc(nodes, (*Node).leadsCell)]
		p, first, second := lead.proposer, newCaller(t, lead), newCaller(t, lead)
		first.set(t, "/key", nil)
		synctest.Wait()

		// Take a batch as a worker does, and keep it for a second.
		early := p.newProposal(first.next(command.Command{Kind: command.KindSet, Path: "/key"}), false, false)
		b := &batch{proposals: []*proposal{early}}
		p.mu.Lock()
		overlaps := p.mayOverlap()
		p.mu.preparing = b
		p.mu.entriesPending++
		p.mu.Unlock()
		time.AfterFunc(time.Second, func() { p.applyBatch(b, p.route().term) })

		late, err := second.do(t.Context(), command.Command{Kind: command.KindSet, Path: "/key"})
		<-early.wake
		if err != nil || !overlaps {
			t.Fatalf("got the error %v and overlaps = %v, want a write while entries overlap", err, overlaps)
		}
		if late.Revision <= early.result.Revision {
			t.Errorf("the later write has revision %d, and the earlier one %d", late.Revision, early.result.Revision)
		}
	})
}
