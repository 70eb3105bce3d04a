package session

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// handingOverCell responds to every second KeepAlive as a Raft leader does that has just handed over.
type handingOverCell struct {
	*fakeCell
	keepAlives atomic.Int32
}

func (c *handingOverCell) Renew(ctx context.Context, k *wire.KeepAlive) ([]byte, error) {
	answer, err := c.fakeCell.Renew(ctx, k)
	if c.keepAlives.Add(1)%2 == 1 {
		answer[0] = wire.RenewUnknown
	}
	return answer, err
}

// A session stays active when handovers skip single renewals, at any round trip below a third of the lease.
func TestSkippedRenewalCostsNoLease(t *testing.T) {
	for _, roundTrip := range []time.Duration{0, time.Second, testOptions.Lease/3 - time.Millisecond} {
		withFakeCell(t, func(t *testing.T, set *Set, c *fakeCell) {
			c.roundTrip = roundTrip
			set.cfg.Cell = &handingOverCell{fakeCell: c}
			go set.RunKeeper()
			s, err := set.Default(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			active := s.Context()
			time.Sleep(10 * testOptions.Lease)
			if active.Err() != nil {
				t.Errorf("the lease ran out at a round trip of %v", roundTrip)
			}
			set.CloseAll()
			time.Sleep(2 * roundTrip) // let the last KeepAlive finish
		})
	}
}
