package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/recipes"
)

// The tests in this file check what the manual's recipes do to the resource that they protect.

// A tenant's write is cancelled by an outage, or times out. It cannot overwrite the next write.
func TestTenantsRecipeFencesFailedWrite(t *testing.T) {
	for _, outage := range []bool{true, false} {
		inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
			node, storage := cell.Node(0), &Storage{guard: new(fence.Guard)}
			var writes atomic.Int32
			delayed := make(chan chubby.Sequencer, 1)
			write := func(ctx context.Context, token chubby.Sequencer) error {
				if writes.Add(1) > 1 {
					return storage.Write(token, []byte("next"))
				}
				delayed <- token
				if outage {
					<-ctx.Done()
				}
				return fmt.Errorf("%w: no response", chubby.ErrStepDown)
			}
			serve := func(ctx context.Context, tenant string, token chubby.Sequencer) error {
				switch {
				case tenant != "acme":
					return nil
				case outage:
					return write(ctx, token)
				}
				return node.RunLeader(ctx, "/writers/"+tenant, nil, func(ctx context.Context, l *chubby.Leadership) error {
					return write(ctx, l.Sequencer())
				})
			}
			defer keepRunning(t, func(ctx context.Context) error { return tenants(ctx, node, "db7", serve) })()
			late := <-delayed
			if outage {
				cell.Partition([]int{0}, []int{1})
				time.Sleep(20 * time.Second) // longer than the lease, but the session resumes
				cell.Heal()
			}
			time.Sleep(20 * time.Second)
			if err := storage.Write(late, []byte("late")); string(storage.data) != "next" {
				t.Errorf("outage %v: the late write returned %v, and the storage has %q", outage, err, storage.data)
			}
		})
	}
}

// If one of five processes is stopped during its work, no process reports that all have finished.
func TestBarrierRecipeReportsUnfinishedWork(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		node, ctx, ended := cell.Leader(), within(t, time.Minute), make(chan error, 4)
		for range 4 {
			go func() { ended <- startTogether(ctx, node, doNothing) }()
		}
		program, terminate := context.WithCancel(ctx)
		defer terminate()
		err := startTogether(program, node, func(context.Context) error {
			terminate()
			return nil // as many functions do when they are cancelled
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("the stopped process got %v", err)
		}
		for range 4 {
			wantErr(t, <-ended, recipes.ErrBroken)
		}
	})
}

// Each import waits for all of its own parts.
func TestLatchRecipeWaitsForEachImport(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		node := cell.Leader()
		for _, id := range []string{"monday", "tuesday"} {
			parts, err := recipes.NewCountDownLatch(node.Client, "/import/done/"+id, 12)
			must(t, err)
			for i := range 12 {
				wantErr(t, allImported(within(t, time.Second), node, id), context.DeadlineExceeded)
				must(t, parts.CountDown(t.Context(), fmt.Sprint("part-", i)))
			}
			must(t, allImported(within(t, time.Second), node, id))
		}
	})
}

// Transfers in all directions neither deadlock nor use an account at the same time.
func TestTransferRecipeLocksBothAccounts(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		node, ctx := cell.Leader(), within(t, time.Minute)
		var busy atomic.Bool // any two of these transfers share an account
		move := func(context.Context) error {
			if busy.Swap(true) {
				return errors.New("an account is in use")
			}
			defer busy.Store(false)
			time.Sleep(time.Second)
			return nil
		}
		var all sync.WaitGroup
		for _, pair := range []string{"ab", "ba", "bc", "cb", "ca", "ac"} {
			all.Go(func() {
				if err := transfer(ctx, node, pair[:1], pair[1:], move); err != nil {
					t.Errorf("%s: %v", pair, err)
				}
			})
			time.Sleep(time.Millisecond)
		}
		all.Wait()
	})
}
