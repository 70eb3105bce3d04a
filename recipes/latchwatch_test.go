package recipes_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// countAndWait is one of n callers that each count the latch at path down, and then wait for it.
func countAndWait(ctx context.Context, c *chubby.Client, path string, n, caller int) error {
	l, err := recipes.NewCountDownLatch(c, path, n)
	if err != nil {
		return err
	}
	if err := l.CountDown(ctx, fmt.Sprint(caller)); err != nil {
		return err
	}
	return l.Wait(ctx)
}

func countWatchers(cell *chubbytest.Cell) (n int) {
	for _, node := range cell.Nodes() {
		n += node.Status().Watchers
	}
	return n
}

// Callers that wait through one client share one watch, which outlasts the first caller and ends with the last.
func TestLatchWaitersShareOneWatch(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		const n = 10
		ctx, client := within(t, time.Minute), cell.Dial()
		firstCtx, cancelFirst := context.WithCancel(ctx)
		defer cancelFirst()
		first := running(t, func(context.Context) error { return countAndWait(firstCtx, client, "/done", n, 0) })
		var waits []<-chan error
		for i := 1; i < n-1; i++ {
			waits = append(waits, running(t, func(ctx context.Context) error { return countAndWait(ctx, client, "/done", n, i) }))
		}
		cancelFirst()
		wantErr(t, <-first, context.Canceled)
		wantRunning(t, waits...)
		if got := countWatchers(cell); got != 1 {
			t.Errorf("got %d watches, want 1", got)
		}
		must(t, countAndWait(ctx, client, "/done", n, n-1))
		for _, done := range waits {
			must(t, <-done)
		}
		awaitCondition(t, "the watch has ended", func() bool { return countWatchers(cell) == 0 })
	})
}

// A call of Wait that begins after a Reset ignores the opening that a lagging watch reports for an earlier call.
func TestLatchWaitIgnoresOpeningBeforeCall(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, leader := within(t, time.Minute), cell.Leader()
		follower, _ := others(cell.Index(leader))
		own, lagging := latch(t, leader, 1), latch(t, cell.Node(follower), 1)
		early := running(t, lagging.Wait)
		cell.Partition([]int{follower})
		must(t, own.CountDown(ctx, "first round"))
		must(t, own.Reset(ctx))
		late := running(t, lagging.Wait)
		cell.Heal()
		must(t, <-early)
		wantCount(t, lagging, 1)
		time.Sleep(time.Second)
		wantRunning(t, late)
		must(t, own.CountDown(ctx, "second round"))
		must(t, own.Reset(ctx))
		must(t, <-late)
	})
}

// BenchmarkLatch lets callers count a latch down and then wait for it, through one remote client.
func BenchmarkLatch(b *testing.B) {
	for _, callers := range []int{100, 1000} {
		b.Run(fmt.Sprint("callers=", callers), func(b *testing.B) {
			client := chubbytest.NewCell(b, 1).Dial()
			b.ReportAllocs()
			for round := 0; b.Loop(); round++ {
				var wg sync.WaitGroup
				for i := range callers {
					wg.Go(func() {
						if err := countAndWait(b.Context(), client, fmt.Sprint("/done/", round), callers, i); err != nil {
							b.Error(err)
						}
					})
				}
				wg.Wait()
			}
		})
	}
}
