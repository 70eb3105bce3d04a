package elections_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// BenchmarkStartCandidates starts candidates with a Priority, each on its own remote client, and waits until
// none of them is new. That takes at least 5 s, so compare the allocations and not the time.
// Only -table runs the larger election.
func BenchmarkStartCandidates(b *testing.B) {
	for _, n := range choose(100, 300) {
		b.Run(fmt.Sprint("candidates=", n), func(b *testing.B) {
			cell := chubbytest.NewCell(b, 1)
			clients := make([]*chubby.Client, n)
			for i := range clients {
				clients[i] = cell.Dial()
			}
			b.ReportAllocs()
			for round := 0; b.Loop(); round++ {
				election := fmt.Sprint("/election/", round)
				ctx, stop := context.WithCancel(b.Context())
				var candidates sync.WaitGroup
				for _, c := range clients {
					candidates.Go(func() {
						_ = c.RunLeader(ctx, election, nil, func(ctx context.Context, _ *chubby.Leadership) error {
							return healthy(ctx)
						}, chubby.Priority(0))
					})
				}
				for countSettled(b, cell.Leader().Client, election) < n {
					time.Sleep(time.Second)
				}
				b.StopTimer()
				stop()
				candidates.Wait()
				b.StartTimer()
			}
		})
	}
}

// countSettled returns how many candidates of an election are not new.
func countSettled(b *testing.B, c *chubby.Client, election string) (settled int) {
	list, _, err := c.Candidates(b.Context(), election)
	if err != nil {
		b.Fatal(err)
	}
	for _, candidate := range list {
		if !candidate.New {
			settled++
		}
	}
	return settled
}
