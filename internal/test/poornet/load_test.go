package poornet

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// writeValues writes one value after the other to /key.
func writeValues(t *testing.T, c *chubby.Client, count, size int) {
	t.Helper()
	write := newWrite(c, size)
	for range count {
		must(t, write(t.Context()))
	}
}

// call is one use of a client.
type call func(context.Context) error

// newWrite returns a call that writes a value of the given size to /key.
func newWrite(c *chubby.Client, size int) call {
	value := make([]byte, size)
	return func(ctx context.Context) error {
		_, err := c.Set(ctx, "/key", value)
		return err
	}
}

// load is a group of concurrent callers. It stops with its test at the latest.
type load struct {
	succeeded atomic.Int64
	callers   sync.WaitGroup
	cancel    context.CancelFunc
}

// startBurst starts callers that each make the call once.
func startBurst(t *testing.T, callers int, do call) *load { return startCallers(t, callers, 1, do) }

// startLoad starts callers that keep repeating the call.
func startLoad(t *testing.T, callers int, do call) *load {
	return startCallers(t, callers, math.MaxInt, do)
}

func startCallers(t *testing.T, callers, callsEach int, do call) *load {
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{cancel: cancel}
	t.Cleanup(l.stop)
	for range callers {
		l.callers.Go(func() {
			for i := 0; i < callsEach && ctx.Err() == nil; i++ {
				if do(ctx) == nil {
					l.succeeded.Add(1)
				} else {
					time.Sleep(100 * time.Millisecond)
				}
			}
		})
	}
	return l
}

// wait returns the number of successes when all callers are done. It stops them after limit.
func (l *load) wait(limit time.Duration) int64 {
	defer time.AfterFunc(limit, l.cancel).Stop()
	l.callers.Wait()
	return l.succeeded.Load()
}

func (l *load) stop() {
	l.cancel()
	l.callers.Wait()
}
