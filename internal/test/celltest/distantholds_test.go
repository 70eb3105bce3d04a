package celltest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A client whose KeepAlives take over a tenth of its lease keeps a lock while it takes short locks with MaxHold.
func TestDistantClientKeepsLockBesideShortMaxHoldLocks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const lease, roundTrip, workers = 3 * time.Second, 360 * time.Millisecond, 6
		cell := chubbytest.NewCell(t, 1)
		client := cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease = lease })
		lock, err := client.Lock(t.Context(), "/primary")
		if err != nil {
			t.Fatal(err)
		}
		held := lock.Context()
		cell.Delay(roundTrip/2, roundTrip/2)
		end := time.Now().Add(3 * lease)
		var wg sync.WaitGroup
		for i := range workers {
			wg.Go(func() {
				for time.Now().Before(end) && held.Err() == nil {
					// If one of these locks is lost, so is the first one.
					_ = client.WithLock(t.Context(), fmt.Sprint("/item", i),
						func(context.Context, *chubby.Lock) error { return nil }, chubby.MaxHold(time.Minute))
				}
			})
			time.Sleep(2 * roundTrip / workers) // Spread the grants, so that one arrives during each KeepAlive.
		}
		wg.Wait()
		if err := context.Cause(held); err != nil {
			t.Errorf("the lock ended in a healthy cell: %v", err)
		}
	})
}
