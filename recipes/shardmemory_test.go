package recipes_test

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/recipes"
)

// BenchmarkTenantMemory reports the live heap and the stacks that each of 3,000 running tenants adds to a
// cell of one, with the manual's recipe.
func BenchmarkTenantMemory(b *testing.B) {
	for b.Loop() {
		heap, stacks := measureTenants(b, 3000)
		b.ReportMetric(heap, "heap-B/tenant")
		b.ReportMetric(stacks, "stack-B/tenant")
	}
}

func measureTenants(b *testing.B, n int) (heap, stacks float64) {
	node, err := chubby.Open(chubby.Options{})
	if err != nil {
		b.Fatal(err)
	}
	defer node.Close()
	var started, run sync.WaitGroup
	firstRounds := make(map[string]func())
	for batch := range slices.Chunk(recipes.Numbered(n), 100) {
		var txn chubby.Txn
		for _, name := range batch {
			txn.Then = append(txn.Then, chubby.OpSet("/hooks/tenants/"+name, nil))
			firstRounds[name] = sync.OnceFunc(started.Done)
		}
		if _, err := node.Txn(b.Context(), txn); err != nil {
			b.Fatal(err)
		}
	}
	started.Add(n)
	before := readLiveMemory()
	ctx, cancel := context.WithCancel(b.Context())
	defer run.Wait()
	defer cancel()
	run.Go(func() {
		_ = tenants(ctx, node, func(_ context.Context, tenant string, _ []byte, _ chubby.Sequencer) error {
			firstRounds[tenant]()
			return nil
		})
	})
	started.Wait()
	after := readLiveMemory()
	return float64(after.HeapAlloc-before.HeapAlloc) / float64(n), float64(after.StackInuse-before.StackInuse) / float64(n)
}

func readLiveMemory() (m runtime.MemStats) {
	for range 3 { // One collection shrinks a stack, and the next frees the old one.
		runtime.GC()
	}
	runtime.ReadMemStats(&m)
	return m
}
