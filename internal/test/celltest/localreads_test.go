package celltest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// reading reads one key in a loop on several nodes, and fails the test if a read misses a write
// that was acknowledged earlier. The timeout is so short that only the cache can respond.
type reading struct {
	t     *testing.T
	acked atomic.Int64
	hits  atomic.Int64
	wg    sync.WaitGroup
}

func (r *reading) on(ctx context.Context, nodes ...*chubby.Node) {
	for _, n := range nodes {
		r.wg.Go(func() {
			for ctx.Err() == nil {
				before := r.acked.Load()
				short, cancel := context.WithTimeout(ctx, time.Millisecond)
				e, err := n.Get(short, "/f")
				cancel()
				if err == nil {
					r.hits.Add(1)
					if v, _ := strconv.ParseInt(string(e.Data), 10, 64); v < before {
						r.t.Errorf("%s reads %d after %d was acknowledged", n.Status().ID, v, before)
						return
					}
				}
				time.Sleep(500 * time.Microsecond)
			}
		})
	}
}

func (r *reading) write(n *chubby.Node, value int64) {
	mustSet(r.t, n, "/f", fmt.Sprint(value))
	r.acked.Store(value)
}

// A Raft leader and a follower that are cut off from the quorum stop serving cached reads before a
// new leader acknowledges a write, even with maximum clock drift.
func TestPartitionedMembersServeNoStaleCachedReads(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	quick := func(o *chubby.Options) {
		o.HeartbeatTimeout = 40 * time.Millisecond
		if o.ID == "n0" {
			o.HeartbeatTimeout = 200 * time.Millisecond
		}
	}
	cutOff := func(cell *chubbytest.Cell) { cell.Partition([]int{0, 1}, []int{2, 3, 4}) }
	for _, c := range []struct {
		name string
		cut  func(t *testing.T, cell *chubbytest.Cell, rng *rand.Rand)
	}{
		{"cut off", func(_ *testing.T, cell *chubbytest.Cell, _ *rand.Rand) { cutOff(cell) }},
		{"cut off as the voters start again", func(_ *testing.T, cell *chubbytest.Cell, _ *rand.Rand) {
			for i := 2; i < 5; i++ {
				cell.Crash(i)
			}
			cutOff(cell)
			for i := 2; i < 5; i++ {
				cell.Restart(i)
			}
		}},
		{"cut off from all but two, then from these", func(_ *testing.T, cell *chubbytest.Cell, rng *rand.Rand) {
			// Nodes 3 and 4 stop renewing the read lease that lets the leader serve cached reads.
			cell.Cut(0, 3)
			cell.Cut(0, 4)
			time.Sleep(150*time.Millisecond + time.Duration(rng.IntN(75_000))*time.Microsecond)
			cutOff(cell)
		}},
		{"cut off while it hands over", func(t *testing.T, cell *chubbytest.Cell, rng *rand.Rand) {
			handed := make(chan struct{})
			go func() {
				defer close(handed)
				// The transfer races with the partition, so it may succeed or fail.
				_ = cell.Node(0).TransferLeadership(within(t, time.Second), "n3")
			}()
			time.Sleep(time.Duration(rng.IntN(3000)) * time.Microsecond)
			cutOff(cell)
			<-handed
		}},
		{"a member cut off, and leadership handed over", func(t *testing.T, cell *chubbytest.Cell, _ *rand.Rand) {
			cell.Partition([]int{1}, []int{0, 2, 3, 4})
			_ = cell.Node(0).TransferLeadership(within(t, time.Second), "n2")
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
				cell.Skew(0, -10_000)
				cell.Skew(1, -10_000)
				for i := 2; i < 5; i++ {
					cell.Skew(i, 10_000)
				}
				rng := rand.New(rand.NewPCG(1, 1))
				r := &reading{t: t}
				var slowest time.Duration
				for round := range int64(6) {
					for cell.Index(cell.Leader()) != 0 {
						_ = cell.Leader().TransferLeadership(within(t, 5*time.Second), "n0")
					}
					r.write(cell.Node(0), 2*round)
					for range 4 {
						wantGet(t, cell.Node(0), "/f", fmt.Sprint(2*round))
						wantGet(t, cell.Node(1), "/f", fmt.Sprint(2*round))
					}
					ctx, cancel := context.WithCancel(t.Context())
					r.on(ctx, cell.Node(0), cell.Node(1))
					time.Sleep(time.Duration(rng.IntN(100_000)) * time.Microsecond)
					began := time.Now()
					c.cut(t, cell, rng)
					r.write(cell.Node(3), 2*round+1)
					slowest = max(slowest, time.Since(began))
					time.Sleep(400 * time.Millisecond)
					cancel()
					r.wg.Wait()
					cell.Heal()
					if t.Failed() {
						t.Fatalf("in round %d", round)
					}
				}
				t.Logf("%d reads; the slowest write under a new leader took %v", r.hits.Load(), slowest)
			}, local, quick)
		})
	}
}

// A non-voting node that caches reads never returns an outdated value, even if that node is
// partitioned and the Raft leader restarts.
func TestNonvoterCacheIsNotStaleAfterVoterRestart(t *testing.T) {
	t.Parallel()
	// The restarted leader overwrites the key immediately. The write must not succeed while the
	// nonvoter may still serve the old value from its cache.
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		i := cell.Add(func(o *chubby.Options) { o.Nonvoter = true })
		cell.Skew(i, -10_000)
		cell.Skew(0, 10_000)
		if err := cell.Node(i).WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		r := &reading{t: t}
		for round := range int64(20) {
			r.write(cell.Node(0), 2*round)
			for range 4 {
				wantGet(t, cell.Node(i), "/f", fmt.Sprint(2*round))
			}
			ctx, cancel := context.WithCancel(t.Context())
			r.on(ctx, cell.Node(i))
			time.Sleep(time.Duration(round) * 5 * time.Millisecond)
			cell.Partition([]int{0}, []int{i})
			cell.Crash(0)
			cell.Restart(0)
			r.write(cell.Node(0), 2*round+1)
			time.Sleep(200 * time.Millisecond)
			cancel()
			r.wg.Wait()
			cell.Heal()
			if t.Failed() {
				t.Fatalf("in round %d", round)
			}
		}
		if r.hits.Load() < 100 {
			t.Errorf("only %d reads from memory", r.hits.Load())
		}
	}, local)
}

// A node that caches reads never returns an outdated value after being removed from the cell during
// a network partition.
func TestRemovedMemberServesNoStaleCachedReads(t *testing.T) {
	t.Parallel()
	// The only voter also restarts and overwrites the key immediately. The write must not succeed
	// while the removed node may still serve the old value from its cache.
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		i := cell.Add(func(o *chubby.Options) { o.Nonvoter = true })
		gone := cell.Node(i)
		if err := gone.WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		r := &reading{t: t}
		r.write(cell.Node(0), 0)
		for range 4 {
			wantGet(t, gone, "/f", "0")
		}
		ctx, cancel := context.WithCancel(t.Context())
		r.on(ctx, gone)
		time.Sleep(20 * time.Millisecond)
		cell.Partition([]int{0}, []int{i})
		if err := cell.Node(0).RemoveMember(within(t, time.Minute), gone.Status().ID); err != nil {
			t.Fatal(err)
		}
		cell.Crash(0)
		cell.Restart(0)
		r.write(cell.Node(0), 1)
		time.Sleep(200 * time.Millisecond)
		cancel()
		r.wg.Wait()
		cell.Heal()
		if r.hits.Load() < 10 {
			t.Errorf("only %d reads from memory", r.hits.Load())
		}
	}, local)
}
