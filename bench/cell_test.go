// Package bench measures cells as users have them: nodes in one process that talk TCP over the loopback and keep their
// data in bolt files with fsync. See README.md for how to run and compare.
package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/cputime"
	"github.com/chubbygo/chubby/internal/test/workload"
)

// run lets callers perform b.N operations in all, and reports their latencies, CPU time and
// allocations.
func run(b *testing.B, callers int, op workload.Op) {
	b.Helper()
	b.ReportAllocs()
	before := cputime.Used()
	latencies := workload.Run(b, callers, op)
	b.ReportMetric(float64(cputime.Used()-before)/float64(b.N), "cpu-ns/op")
	latencies.Report(b)
}

// each runs a workload for every size of cell and number of callers, spread over the nodes.
func each(b *testing.B, measure func(b *testing.B, nodes []*chubby.Node, callers int)) {
	sizes := func(name string, open func(b *testing.B) []*chubby.Node) {
		b.Run(name+"/store=bolt/net=tcp", func(b *testing.B) {
			nodes := open(b)
			for _, callers := range []int{1, 16, 64, 256} {
				b.Run(fmt.Sprintf("callers=%d", callers), func(b *testing.B) { measure(b, nodes, callers) })
			}
		})
	}
	sizes("nodes=1", func(b *testing.B) []*chubby.Node { return workload.OpenCell(b, 1) })
	sizes("nodes=2", openWithRegister)
	sizes("nodes=3", func(b *testing.B) []*chubby.Node { return workload.OpenCell(b, 3) })
}

// openWithRegister opens two nodes with a witness, and returns when either may fail.
func openWithRegister(b *testing.B) []*chubby.Node {
	b.Helper()
	r := new(register)
	nodes := workload.OpenCell(b, 2, func(o *chubby.Options) { o.Witness = r })
	for end := time.Now().Add(30 * time.Second); nodes[0].Status().Tolerated == 0; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			b.Fatal("the witness has no vote")
		}
	}
	return nodes
}

// register is a witness in memory.
type register struct {
	mu     sync.Mutex
	value  []byte
	writes int
}

func (r *register) Load(context.Context) ([]byte, string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.writes == 0 {
		return nil, "", nil
	}
	return r.value, strconv.Itoa(r.writes), nil
}

func (r *register) Swap(_ context.Context, version string, value []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if version != strconv.Itoa(r.writes) && (version != "" || r.writes > 0) {
		return errors.New("somebody else has written")
	}
	r.value, r.writes = value, r.writes+1
	return nil
}

func BenchmarkPut(b *testing.B) {
	each(b, func(b *testing.B, nodes []*chubby.Node, callers int) {
		before := nodes[0].Status().CommitIndex
		run(b, callers, workload.Set(b, nodes))
		b.ReportMetric(float64(b.N)/float64(nodes[0].Status().CommitIndex-before), "cmds/entry")
	})
}

func BenchmarkGet(b *testing.B) {
	each(b, func(b *testing.B, nodes []*chubby.Node, callers int) {
		run(b, callers, workload.Get(b, nodes))
	})
}

func BenchmarkFastGet(b *testing.B) {
	each(b, func(b *testing.B, nodes []*chubby.Node, callers int) {
		run(b, callers, workload.FastGet(b, nodes))
	})
}

// BenchmarkLockCycle locks and unlocks; every caller has a lock of its own.
func BenchmarkLockCycle(b *testing.B) {
	each(b, func(b *testing.B, nodes []*chubby.Node, callers int) {
		run(b, callers, workload.LockCycle(b, nodes))
	})
}

// BenchmarkVisible measures from the acknowledgement of a write on one node until FastGet shows it on another.
func BenchmarkVisible(b *testing.B) {
	b.Run("nodes=3/store=bolt/net=tcp/callers=1", func(b *testing.B) {
		nodes := workload.OpenCell(b, 3)
		var lags []time.Duration
		for i := 0; b.Loop(); i++ {
			want := fmt.Sprint(i)
			if _, err := nodes[i%3].Set(b.Context(), "/bench/visible", []byte(want)); err != nil {
				b.Fatal(err)
			}
			acked := time.Now()
			for {
				e, err := nodes[(i+1)%3].FastGet(b.Context(), "/bench/visible")
				if err == nil && string(e.Data) == want {
					break
				}
			}
			lags = append(lags, time.Since(acked))
		}
		slices.Sort(lags)
		b.ReportMetric(float64(lags[len(lags)/2].Nanoseconds()), "p50-ns")
		b.ReportMetric(float64(lags[len(lags)*99/100].Nanoseconds()), "p99-ns")
	})
}

// BenchmarkWatch measures from the call of a write on one node until a watch on another tells of it, and reports what of
// that comes after the acknowledgement. Other watches of the same file, on all nodes, are told at the same time.
func BenchmarkWatch(b *testing.B) {
	for _, others := range []int{0, 10_000} {
		b.Run(fmt.Sprintf("nodes=3/store=bolt/net=tcp/callers=1/others=%d", others), func(b *testing.B) {
			nodes := workload.OpenCell(b, 3)
			ctx, cancel := context.WithCancel(b.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()
			arrivals := make([]chan time.Time, len(nodes)) // of every write at every node, in order
			for i, node := range nodes {
				arrivals[i] = make(chan time.Time, 1)
				follow(b, ctx, cancel, &wg, node, func() { arrivals[i] <- time.Now() })
			}
			for i := range others {
				follow(b, ctx, cancel, &wg, nodes[i%3], func() {})
			}
			var times, late []time.Duration
			for i := 0; b.Loop(); i++ {
				start := time.Now()
				if _, err := nodes[i%3].Set(ctx, "/bench/watch", workload.Value); err != nil {
					b.Fatal(err)
				}
				acked := time.Now()
				for k := range nodes {
					select {
					case at := <-arrivals[k]:
						if k == (i+1)%3 {
							times, late = append(times, at.Sub(start)), append(late, max(0, at.Sub(acked)))
						}
					case <-ctx.Done():
						b.Fatal("a watch has ended")
					}
				}
			}
			slices.Sort(times)
			slices.Sort(late)
			b.ReportMetric(float64(times[len(times)/2].Nanoseconds()), "p50-ns")
			b.ReportMetric(float64(times[len(times)*99/100].Nanoseconds()), "p99-ns")
			b.ReportMetric(float64(late[len(late)/2].Nanoseconds()), "after-ack-p50-ns")
		})
	}
}

// follow watches the file that BenchmarkWatch writes, until ctx ends. It cancels ctx if the watch ends before.
func follow(b *testing.B, ctx context.Context, cancel func(), wg *sync.WaitGroup, node *chubby.Node, told func()) {
	events := node.Watch(ctx, "/bench/watch", chubby.WatchOptions{})
	wg.Go(func() {
		defer cancel()
		for e, err := range events {
			switch {
			case ctx.Err() != nil:
				return
			case err != nil:
				b.Error(err)
			case e.Path == "/bench/watch":
				told()
			}
		}
	})
}
