package celltest

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// WithLock returns ErrLockLost after a loss, even if its function then unlocks and returns nil.
func TestWithLockReportsLossBeforeOwnUnlock(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for name, lose := range map[string]func(context.Context, *chubbytest.Cell, *chubby.Lock){
		"interrupted": func(ctx context.Context, cell *chubbytest.Cell, _ *chubby.Lock) {
			cell.Partition([]int{0})
			<-ctx.Done()
		},
		"the lock comes back": func(ctx context.Context, cell *chubbytest.Cell, l *chubby.Lock) {
			cell.Partition([]int{0}, []int{1})
			<-ctx.Done()
			cell.Heal()
			for l.Context().Err() != nil && l.GoneReason() == nil {
				time.Sleep(100 * time.Millisecond)
			}
		},
		"no timer has noticed the loss": func(_ context.Context, cell *chubbytest.Cell, _ *chubby.Lock) {
			cell.Stall(0)
			time.Sleep(20 * time.Second)
			time.AfterFunc(time.Millisecond, func() { cell.Resume(0) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell := chubbytest.NewCell(t, 3)
				err := cell.Node(0).WithLock(t.Context(), "/job", func(ctx context.Context, l *chubby.Lock) error {
					defer l.Unlock(ctx)
					lose(ctx, cell, l)
					return nil
				})
				if !errors.Is(err, chubby.ErrLockLost) {
					t.Errorf("got %v, want ErrLockLost", err)
				}
			})
		})
	}
}
