package queues

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A client keeps its lock while the releases of another client fill a member's limit of urgent calls.
func TestRenewalPassesReleasesOfOtherClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lease, places = 2 * time.Second, 8
		cell := chubbytest.NewCell(t, 1, func(o *chubby.Options) { o.Hooks.Places = places })
		own, err := cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease = lease }).Lock(t.Context(), "/own")
		must(t, err)
		held, other := own.Context(), cell.Dial()
		locks := make([]*chubby.Lock, places)
		for i := range locks {
			locks[i], err = other.Lock(t.Context(), fmt.Sprint("/other", i))
			must(t, err)
		}
		cell.StallDisk(0)
		var releases sync.WaitGroup
		for _, l := range locks {
			releases.Go(func() { _ = l.Unlock(t.Context()) })
		}
		time.Sleep(2 * lease)
		cell.Resume(0)
		releases.Wait()
		must(t, context.Cause(held))
	})
}

// A client keeps its lease although it needs longer than that lease to acknowledge its grants with a MaxHold.
func TestRenewalPassesAcknowledgementsOfGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lease, oneWay = 2 * time.Second, 100 * time.Millisecond
		cell := chubbytest.NewCell(t, 1, func(o *chubby.Options) { o.Limits.PathBytes = 4 << 10 })
		holder := cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease = lease })
		own, err := holder.Lock(t.Context(), "/own")
		must(t, err)
		held := own.Context()
		lockLongPaths(t, holder.Lock, time.Hour)
		cell.Delay(oneWay, oneWay)
		time.Sleep(3 * lease)
		must(t, context.Cause(held))
	})
}

// Renewals leave out no acknowledgement, so the cell ends every MaxHold of a dead holder before its lease.
func TestManyGrantsAreAllAcknowledged(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		const lease, maxHold = 30 * time.Second, 5 * time.Second
		cell := chubbytest.NewCell(t, 1, func(o *chubby.Options) { o.Limits.PathBytes = 4 << 10 })
		holder := cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease = lease })
		lockLongPaths(t, holder.Lock, maxHold)
		time.Sleep(2 * time.Second)
		cell.CrashClient(holder)
		time.Sleep(maxHold + time.Second)
		lockLongPaths(t, cell.Leader().TryLock, maxHold)
	})
}

type lockFunc func(context.Context, string, ...chubby.LockOption) (*chubby.Lock, error)

// lockLongPaths takes locks whose paths fill 15 KeepAlives, as 8,000 ordinary paths would.
func lockLongPaths(t *testing.T, lock lockFunc, maxHold time.Duration) {
	t.Helper()
	dir := strings.Repeat("/"+strings.Repeat("x", 250), 16)
	for i := range 15 * 16 {
		_, err := lock(t.Context(), fmt.Sprint(dir, "/", i), chubby.MaxHold(maxHold))
		must(t, err)
	}
}

// NewSession takes only a few round trips while other callers keep closing their sessions with contexts
// that have ended.
func TestNewSessionSharesCleanupOfClosedSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 50 * time.Millisecond
		cell := chubbytest.NewCell(t, 1)
		client := cell.Dial()
		cell.Delay(roundTrip/2, roundTrip/2)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		var callers sync.WaitGroup
		defer callers.Wait()
		for range 150 {
			callers.Go(func() {
				began := time.Now()
				s, err := client.NewSession(t.Context(), chubby.SessionOptions{})
				if took := time.Since(began); err != nil || took > 5*roundTrip {
					t.Errorf("NewSession returned %v after %v", err, took)
					return
				}
				time.Sleep(10 * roundTrip)
				_ = s.Close(ended) // continues in the background
			})
			time.Sleep(roundTrip / 5)
		}
	})
}
