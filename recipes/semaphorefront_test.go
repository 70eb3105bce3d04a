package recipes

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// Exactly the calls with the lowest tickets look for a permit, in whatever order calls come and go.
func TestQueueFrontFollowsTickets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, tickets = 3, 10
		front := &queueFront{size: size}
		var looks [tickets]atomic.Bool
		var leave [tickets]context.CancelFunc // nil if the call does not wait
		random := rand.New(rand.NewPCG(1, 1))
		for step := range 500 {
			if i := random.Uint64N(tickets); leave[i] != nil {
				leave[i]()
				leave[i] = nil
			} else {
				var ctx context.Context
				ctx, leave[i] = context.WithCancel(t.Context())
				go front.run(ctx, i, func(ctx context.Context) *Permit {
					looks[i].Store(true)
					defer looks[i].Store(false)
					<-ctx.Done()
					return nil
				})
			}
			synctest.Wait()
			before := 0
			for i := range tickets {
				waits := leave[i] != nil
				if got, want := looks[i].Load(), waits && before < size; got != want {
					t.Fatalf("step %d: call %d behind %d others: looks = %v, want %v", step, i, before, got, want)
				}
				if waits {
					before++
				}
			}
		}
	})
}
