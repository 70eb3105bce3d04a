package poornet

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

const regionRoundTrip = 40 * time.Millisecond

// callSteadily starts a call at each interval, however long the earlier ones take, and returns their sorted times.
func callSteadily(t *testing.T, calls int, interval time.Duration, do func(i int) error) []time.Duration {
	took := make([]time.Duration, calls)
	var callers sync.WaitGroup
	for i := range took {
		time.Sleep(interval)
		callers.Go(func() {
			began := time.Now()
			if err := do(i); err != nil {
				t.Error(err)
			}
			took[i] = time.Since(began)
		})
	}
	callers.Wait()
	slices.Sort(took)
	return took
}

// writeSteadily writes 250 small values a second on n0, and returns the sorted times.
func writeSteadily(t *testing.T, cell poorCell, span time.Duration) []time.Duration {
	const interval = 4 * time.Millisecond
	write := newWrite(cell.Node(0).Client, 100)
	return callSteadily(t, int(span/interval), interval, func(int) error { return write(t.Context()) })
}

// beginOverlapping writes steadily, and fails the test unless the entries then overlap.
func beginOverlapping(t *testing.T, cell poorCell) {
	t.Helper()
	first := cell.Node(0).Status().CommitIndex
	writeSteadily(t, cell, 25*regionRoundTrip)
	if got := cell.Node(0).Status().CommitIndex - first; got < 75 {
		t.Fatalf("got %d entries in 25 round trips, want at least 75", got)
	}
}

// Between regions, a write under a steady load does not wait until the entry before it is committed.
func TestSteadyWritesTakeOneRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newDistantCell(t, regionRoundTrip)
		beginOverlapping(t, cell)
		if got, want := slices.Max(writeSteadily(t, cell, time.Second)), regionRoundTrip*5/4; got > want {
			t.Errorf("the slowest write took %v, want at most %v", got, want)
		}
	})
}

// More entries would delay a member whose link or disk is busy, and the catch-up of one that is down.
func TestEntriesDoNotOverlapAtBottleneck(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for name, hinder := range map[string]func(poorCell){
		"thin link":         func(c poorCell) { c.net.SetLink("n0", poorlink.Link{Rate: poorlink.Mbit, Queue: time.Second}) },
		"slow leader":       func(c poorCell) { c.SlowDisk(0, 20*time.Millisecond) },
		"one slow follower": func(c poorCell) { c.SlowDisk(2, 20*time.Millisecond) },
		"one member down":   func(c poorCell) { c.Stop(2) },
	} {
		runCase(t, name, func(t *testing.T) {
			cell := newDistantCell(t, regionRoundTrip)
			beginOverlapping(t, cell)
			hinder(cell)
			writeSteadily(t, cell, time.Second)
			first := cell.Node(0).Status().CommitIndex
			writeSteadily(t, cell, 50*regionRoundTrip)
			if got := cell.Node(0).Status().CommitIndex - first; got > 60 {
				t.Errorf("got %d entries in 50 round trips, want at most 60", got)
			}
		})
	}
}

// Small and large writes reach the log in the order of their calls.
func TestOverlappingEntriesKeepTheirOrder(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := newDistantCell(t, regionRoundTrip)
		beginOverlapping(t, cell)
		revisions := make([]uint64, 2000)
		callSteadily(t, len(revisions), time.Millisecond, func(i int) error {
			var value []byte
			if i%500 > 495 {
				value = make([]byte, 50<<10)
			}
			stat, err := cell.Node(0).Set(t.Context(), "/key", value)
			revisions[i] = stat.Revision
			return err
		})
		if !slices.IsSorted(revisions) {
			t.Error("a write has overtaken another")
		}
	})
}

// A Raft leader is cut off with overlapping entries in flight. It catches up, wherever the snapshot of the
// other members ends (hashicorp/raft 697).
func TestDeposedLeaderCatchesUpAfterSteadyWrites(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, writes := range []int{3, 8, 19, 21, 26, 30} {
		runCase(t, fmt.Sprint(writes, " writes"), func(t *testing.T) {
			cell := newDistantCell(t, regionRoundTrip, func(o *chubby.Options) { o.MaxLogBytes = 64 << 10 })
			beginOverlapping(t, cell)
			time.AfterFunc(200*time.Millisecond, func() { cell.net.SetLink("n0", poorlink.Link{Down: true}) })
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			write := newWrite(cell.Node(0).Client, 0)
			callSteadily(t, 100, 4*time.Millisecond, func(int) error { _ = write(ctx); return nil })
			writeValues(t, cell.Node(1).Client, writes, 8<<10)
			for _, n := range cell.Nodes()[1:] {
				must(t, n.Snapshot(t.Context()))
			}
			cell.net.SetLink("n0", poorlink.Link{})
			_, err := cell.Node(1).Set(t.Context(), "/last", nil)
			must(t, err)
			_, err = cell.Node(0).Get(within(t, 10*time.Second), "/last")
			must(t, err)
		})
	}
}

// A configuration joins eight entries in flight without an election, and without a failed write.
func TestMembersChangeAmongOverlappingEntries(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := newDistantCell(t, regionRoundTrip)
		leader := cell.Node(0)
		cell.SlowDisk(0, time.Millisecond)
		beginOverlapping(t, cell)
		term, removed := leader.Status().Term, make(chan error, 1)
		time.AfterFunc(500*time.Millisecond, func() { removed <- leader.RemoveMember(within(t, time.Minute), "n2") })
		slowest := slices.Max(writeSteadily(t, cell, time.Second))
		must(t, <-removed)
		if now := leader.Status().Term; now != term || slowest > 3*regionRoundTrip {
			t.Errorf("the term went from %d to %d, and the slowest write took %v", term, now, slowest)
		}
	})
}

// No entries pile up behind the Raft leader's first slow flush, so a transfer still finds an idle moment.
func TestTransferWorksAsLeadersDiskBecomesSlow(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := newDistantCell(t, regionRoundTrip)
		beginOverlapping(t, cell)
		transferred := make(chan error, 1)
		time.AfterFunc(500*time.Millisecond, func() {
			cell.SlowDisk(0, 250*time.Millisecond)
			time.Sleep(50 * time.Millisecond)
			transferred <- cell.Node(0).TransferLeadership(within(t, time.Minute), "n1")
		})
		writeSteadily(t, cell, time.Second)
		must(t, <-transferred)
	})
}
