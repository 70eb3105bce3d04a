package monitor

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// However many callers ask for the list of locks on a node's status web page, the node spends at
// most 5% of one CPU building that list.
func TestListingLocksUsesBoundedCPU(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := surveyLimiter{running: make(chan struct{}, 1)}
		looks, took := 0, 100*time.Millisecond
		look := func(string) *Survey {
			looks++
			time.Sleep(took)
			return new(Survey)
		}
		var wg sync.WaitGroup
		var mu sync.Mutex
		told, refused := 0, 0
		start := time.Now()
		for i := range 200 {
			wg.Go(func() {
				for time.Since(start) < time.Minute {
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					// Excess callers get the previous list or ErrOverloaded.
					s, err := c.runOrReuse(ctx, fmt.Sprint(i%20), look)
					cancel()
					mu.Lock()
					if s != nil {
						told++
					} else if errors.Is(err, fault.ErrOverloaded) {
						refused++
					} else {
						t.Error(err)
					}
					mu.Unlock()
					time.Sleep(time.Second)
				}
			})
		}
		wg.Wait()
		if part := time.Duration(looks) * took * surveyPauseFactor; part > time.Since(start) || looks < 20 {
			t.Errorf("%d looks in %v", looks, time.Since(start))
		}
		if told < looks || refused == 0 {
			t.Errorf("%d were told, %d refused", told, refused)
		}
	})
}
