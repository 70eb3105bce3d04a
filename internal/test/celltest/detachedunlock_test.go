package celltest

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// During a shutdown, an Unlock with context.WithoutCancel inside WithLock waits for the cell.
func TestDetachedUnlockWaitsForCell(t *testing.T) {
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Dial()
		cell.Delay(5*time.Millisecond, 5*time.Millisecond)
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		noErr(t, c.WithLock(ctx, "/outer", func(ctx context.Context, _ *chubby.Lock) error {
			inner, err := c.Lock(ctx, "/inner")
			noErr(t, err)
			shutDown()
			return inner.Unlock(context.WithoutCancel(ctx))
		}))
	})
}

// During an outage, a shutdown ends a detached Unlock by its deadline, and nested calls of WithLock at once.
func TestDetachedUnlockObeysDeadlineDuringOutage(t *testing.T) {
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Dial()
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		defer cell.Heal()
		var began time.Time
		noErr(t, c.WithLock(ctx, "/outer", func(ctx context.Context, _ *chubby.Lock) error {
			return c.WithLock(ctx, "/middle", func(ctx context.Context, _ *chubby.Lock) error {
				inner, err := c.Lock(ctx, "/inner")
				noErr(t, err)
				cell.CutClients(0)
				began = time.Now()
				shutDown()
				soon, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
				defer cancel()
				wantErr(t, "Unlock", inner.Unlock(soon), chubby.ErrUncertain)
				return nil
			})
		}))
		if took := time.Since(began); took != time.Second {
			t.Errorf("the shutdown took %v, want 1s", took)
		}
	})
}
