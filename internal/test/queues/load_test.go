package queues

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// deadline is the time that each call of a load has, for its wait and its work together.
const deadline = 2 * time.Second

// A call waits for its turn, and then keeps the turn while work runs.
type call func(ctx context.Context, work func(context.Context) error) error

// workFor returns work that takes d, unless its context ends first.
func workFor(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// measureRate returns the calls per second that the given number of callers finish, if each of them
// begins its next call as soon as the last one has returned.
func measureRate(t *testing.T, do call, callers int, work time.Duration) float64 {
	const callsEach = 8
	var total atomic.Int64 // the time that all calls took
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			began := time.Now()
			for range callsEach {
				if err := do(t.Context(), workFor(work)); err != nil {
					t.Errorf("a call failed without a disturbance: %v", err)
				}
			}
			total.Add(int64(time.Since(began)))
		})
		time.Sleep(work / time.Duration(callers)) // callers in lockstep would collide
	}
	wg.Wait()
	perCall := time.Duration(total.Load()) / time.Duration(callers*callsEach)
	return float64(callers) / perCall.Seconds()
}

// load starts calls with deadlines, whether or not the earlier ones have returned.
type load struct {
	do    call
	work  time.Duration
	rate  float64 // calls per second
	calls sync.WaitGroup
}

// tally counts the outcomes of some calls of a load.
type tally struct {
	begun, failed atomic.Int64
	lastErr       atomic.Pointer[error]
}

// start starts one call.
func (l *load) start(t *testing.T, count *tally) {
	count.begun.Add(1)
	l.calls.Go(func() {
		ctx, cancel := context.WithTimeout(t.Context(), deadline)
		defer cancel()
		if err := l.do(ctx, workFor(l.work)); err != nil {
			count.failed.Add(1)
			count.lastErr.Store(&err)
		}
	})
}

// run starts calls at the load's rate, at uneven intervals, until done is closed.
func (l *load) run(t *testing.T, done <-chan struct{}) *tally {
	count := new(tally)
	interval := time.Duration(float64(time.Second) / l.rate)
	for {
		select {
		case <-time.After(interval/2 + rand.N(interval)):
			l.start(t, count)
		case <-done:
			return count
		}
	}
}

// runFor starts calls for d.
func (l *load) runFor(t *testing.T, d time.Duration) *tally {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	return l.run(t, ctx.Done())
}

// runDuring starts calls until f has returned.
func (l *load) runDuring(t *testing.T, f func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { l.run(t, done) })
	defer wg.Wait()
	defer close(done)
	f()
}
