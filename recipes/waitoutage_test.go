package recipes_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// MaxRetries ends a call that waits with a watch, although it does not end a running Watch.
func TestWaitingCallsObeyMaxRetries(t *testing.T) {
	for name, wait := range map[string]func(context.Context, *chubby.Client) error{
		"Barrier": func(ctx context.Context, c *chubby.Client) error {
			b, _ := recipes.NewBarrier(c, "/wait")
			if _, err := b.Hold(ctx); err != nil {
				return err
			}
			return b.Wait(ctx)
		},
		"DoubleBarrier": func(ctx context.Context, c *chubby.Client) error {
			b, _ := recipes.NewDoubleBarrier(c, "/wait", 2)
			_, err := b.Enter(ctx)
			return err
		},
		"Latch": func(ctx context.Context, c *chubby.Client) error {
			l, _ := recipes.NewCountDownLatch(c, "/wait", 1)
			return l.Wait(ctx)
		},
		"Semaphore": func(ctx context.Context, c *chubby.Client) (err error) {
			s, _ := recipes.NewSemaphore(c, "/wait", 2)
			for err == nil {
				_, err = s.Acquire(ctx)
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell := chubbytest.NewCell(t, 1)
				cell.Leader()
				client := cell.DialWith(func(o *chubby.DialOptions) { o.MaxRetries = 1 })
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
				defer cancel()
				ended := make(chan error)
				go func() { ended <- wait(ctx, client) }()
				time.Sleep(time.Second)
				cell.Stop(0)
				if err := <-ended; !errors.Is(err, chubby.ErrNoLeader) || ctx.Err() != nil {
					t.Errorf("got %v, want ErrNoLeader before the deadline", err)
				}
			})
		})
	}
}

// Barrier.Hold and DoubleBarrier.Enter return ErrSessionExpired if an outage ends their session while
// they wait.
func TestHoldAndEnterReportExpiredSession(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cut, _ := others(cell.Index(cell.Leader()))
		first, err := recipes.NewBarrier(cell.Leader().Client, "/wait")
		must(t, err)
		_, err = first.Hold(t.Context())
		must(t, err)
		second, err := recipes.NewBarrier(cell.Node(cut).Client, "/wait")
		must(t, err)
		meeting, ctx := double(t, cell.Node(cut), 2), within(t, 5*time.Minute)
		held := running(t, func(context.Context) error { _, err := second.Hold(ctx); return err })
		entered := running(t, func(context.Context) error { _, err := meeting.Enter(ctx); return err })
		time.Sleep(time.Second)
		cell.Partition([]int{cut})
		time.Sleep(time.Minute)
		cell.Heal()
		wantErr(t, <-held, chubby.ErrSessionExpired)
		wantErr(t, <-entered, chubby.ErrSessionExpired)
	})
}
