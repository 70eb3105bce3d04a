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
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A remote client renews its lease while a stream's worth of its releases wait for a slow disk.
func TestClientKeepsLockWhileManyReleasesWait(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const lease, callsPerStream = 2 * time.Second, 1024
		cell := chubbytest.NewCell(t, 1)
		client := cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease = lease })
		locks := make([]*chubby.Lock, 1+callsPerStream)
		for i := range locks {
			var err error
			if locks[i], err = client.Lock(t.Context(), fmt.Sprint("/lock", i)); err != nil {
				t.Fatal(err)
			}
		}
		held := locks[0].Context()
		cell.SlowDisk(0, 2*lease)
		defer cell.SlowDisk(0, 0)
		var wg sync.WaitGroup
		for _, l := range locks[1:] {
			wg.Go(func() { _ = l.Unlock(t.Context()) }) // It fails only if the first lock is lost.
		}
		wg.Wait()
		if err := context.Cause(held); err != nil {
			t.Errorf("the lock ended, although a renewal needs no disk: %v", err)
		}
	})
}
