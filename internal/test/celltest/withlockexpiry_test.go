package celltest

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// WithLock reports finished work as done, although the session expires while the release waits for the cell.
func TestWithLockSucceedsIfSessionExpiresDuringRelease(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		client := cell.DialWith(func(o *chubby.DialOptions) { o.GracePeriod = -1 })
		err := client.WithLock(t.Context(), "/job", func(ctx context.Context, _ *chubby.Lock) error {
			cell.Stop(0)
			time.Sleep(time.Second) // the work
			return ctx.Err()
		})
		if err != nil {
			t.Errorf("WithLock returned %v, so its caller would repeat the work", err)
		}
	})
}

// WithLock reports finished work as done, although the client is closed while the release waits for the cell.
func TestWithLockSucceedsIfClientClosesDuringRelease(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		client := cell.Dial()
		err := client.WithLock(t.Context(), "/job", func(ctx context.Context, _ *chubby.Lock) error {
			cell.Stop(0)
			time.Sleep(time.Second) // the work
			time.AfterFunc(time.Second, func() { _ = client.Close() })
			return ctx.Err()
		})
		if err != nil {
			t.Errorf("WithLock returned %v, so its caller would repeat the work", err)
		}
	})
}
