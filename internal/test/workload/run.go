package workload

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Op performs operation number i of a run. Callers are numbered from 0, and run concurrently.
type Op func(caller, i int) error

// Latencies are the durations of single operations, in one slice for each caller.
type Latencies [][]time.Duration

// Run lets callers perform b.N operations in all. The benchmark's timer covers only these
// operations, and the first error fails the benchmark.
func Run(b *testing.B, callers int, op Op) Latencies {
	b.Helper()
	var next atomic.Int64
	times := make(Latencies, callers)
	var failed atomic.Pointer[error]
	var wg sync.WaitGroup
	b.ResetTimer()
	for caller := range callers {
		wg.Go(func() {
			for {
				i := next.Add(1)
				if i > int64(b.N) || failed.Load() != nil {
					return
				}
				start := time.Now()
				if err := op(caller, int(i)); err != nil {
					failed.Store(&err)
					return
				}
				times[caller] = append(times[caller], time.Since(start))
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	if err := failed.Load(); err != nil {
		b.Fatal(*err)
	}
	return times
}

// Report adds the median, the 99th percentile and the rate to the benchmark's result.
func (l Latencies) Report(b *testing.B) {
	all := slices.Concat(l...)
	slices.Sort(all)
	b.ReportMetric(float64(all[len(all)/2].Nanoseconds()), "p50-ns")
	b.ReportMetric(float64(all[len(all)*99/100].Nanoseconds()), "p99-ns")
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "op/s")
}
