// Package writeload repeats a test of an idle cell under steady writes. A Raft leader that sends
// entries hears from its followers in more ways than an idle one, and its log keeps growing. So a
// step-down or a handover can work in an idle cell and fail in a busy one.
package writeload

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Load is the time between two writes of each node.
type Load time.Duration

const (
	Idle Load = 0
	Busy Load = Load(50 * time.Millisecond)
)

// IdleAndBusy runs test as a subtest for each load. The busy run is a slow test.
func IdleAndBusy(t *testing.T, test func(*testing.T, Load)) {
	t.Run("idle", func(t *testing.T) { test(t, Idle) })
	if slow.Enabled() && !testing.Short() {
		t.Run("busy", func(t *testing.T) { test(t, Busy) })
	}
}

// Start makes every running node write until the test ends. A write does not wait for the previous
// write, and may fail, because the test causes faults. Start returns once a write has succeeded.
func (l Load) Start(t *testing.T, cell *chubbytest.Cell) {
	t.Helper()
	if l == Idle {
		return
	}
	var writers sync.WaitGroup
	var succeeded atomic.Bool
	t.Cleanup(writers.Wait)
	writers.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(time.Duration(l)) {
			for _, n := range cell.Nodes() {
				writers.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
					defer cancel()
					if _, err := n.Set(ctx, "/writeload", nil); err == nil {
						succeeded.Store(true)
					}
				})
			}
		}
	})
	for began := time.Now(); !succeeded.Load(); time.Sleep(time.Duration(l)) {
		if time.Since(began) > time.Minute {
			t.Fatal("no write has succeeded for a minute")
		}
	}
}
