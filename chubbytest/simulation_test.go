package chubbytest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"
)

// The end of a seed gives Main its 30 s to return, and does not fail a Main that needs longer.
func TestEndOfSeedWaitsForMain(t *testing.T) {
	for drain, want := range map[time.Duration]int32{29 * time.Second: 3, time.Hour: 0} {
		var returned atomic.Int32
		mustPass(t, under(), unchecked(func(ctx context.Context, p *process) error {
			defer returned.Add(1)
			defer time.Sleep(drain)
			return asLeader(every(time.Second, poll))(ctx, p)
		}))
		if got := returned.Load(); got != want {
			t.Errorf("with a shutdown of %v, %d calls of Main have returned, want %d", drain, got, want)
		}
	}
}
