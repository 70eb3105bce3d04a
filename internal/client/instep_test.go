package client_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A client briefly delays routine session renewals to send them in batches, but sends urgent
// renewals at once.
func TestKeepAlivesAreAlignedUnlessUrgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		m := newMember(t, net, "a", 1, 1)
		r, _ := home(t, net, m)
		var mu sync.Mutex
		moments := make(map[time.Time]int)
		m.on(wire.KindRenew, func(context.Context, []byte) ([]byte, error) {
			mu.Lock()
			defer mu.Unlock()
			moments[time.Now().Truncate(time.Millisecond)]++
			return nil, nil
		})
		renew := func(k wire.KeepAlive, timeout time.Duration) (waited time.Duration) {
			start := time.Now()
			if _, err := r.Renew(within(t, timeout), &k); err != nil {
				t.Error(err)
			}
			return time.Since(start)
		}
		var all sync.WaitGroup
		const calls = 100 // one call every 2 ms
		for range calls {
			all.Go(func() {
				if d := renew(wire.KeepAlive{Sessions: []uint64{7}}, time.Second); d > 60*time.Millisecond {
					t.Errorf("one waited %v", d)
				}
			})
			time.Sleep(2 * time.Millisecond)
		}
		all.Wait()
		if len(moments) > calls*2/50+2 {
			t.Errorf("%d KeepAlives came at %d moments", calls, len(moments))
		}
		time.Sleep(7 * time.Millisecond)
		for what, d := range map[string]time.Duration{
			"a holding":    renew(wire.KeepAlive{Holds: []wire.Hold{{Path: "/a", Session: 7}}}, time.Second),
			"a short time": renew(wire.KeepAlive{Sessions: []uint64{7}}, 200*time.Millisecond),
		} {
			if d > time.Millisecond {
				t.Errorf("%s waited %v", what, d)
			}
		}
	})
}
