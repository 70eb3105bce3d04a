package play

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

const (
	jobKeys = 16
	// longQueue is the duration of a write from which a writer goes on after the job. A shorter queue
	// makes no call time out, and keeping it full would cost much CPU time.
	longQueue = 3 * time.Second
)

// job writes a world's values. If its writes queue up, it then keeps the queue full until stop.
// Otherwise the end of the job would rescue a probe that never returns under load.
type job struct {
	client  *chubby.Client
	referee *referee
	value   []byte
	writes  int64
	empty   int64 // so many of the first writes have no value

	halfDone, done  chan struct{}
	begun, finished atomic.Int64
	stopped         atomic.Bool
}

func startJob(ctx context.Context, w world.World, client *chubby.Client, r *referee) *job {
	j := &job{
		client:   client,
		referee:  r,
		value:    make([]byte, w.ValueBytes),
		writes:   int64(w.Writes()),
		halfDone: make(chan struct{}),
		done:     make(chan struct{}),
	}
	rand.NewChaCha8([32]byte{}).Read(j.value)
	if w.Mixed {
		j.empty = j.writes / 2
	}
	for range w.Concurrency() {
		go j.runWriter(ctx)
	}
	return j
}

// stop lets no further write begin. It does not wait for the writers, which end with the process.
func (j *job) stop() { j.stopped.Store(true) }

func (j *job) runWriter(ctx context.Context) {
	var took time.Duration
	for n := j.begun.Add(1); n <= j.writes; n = j.begun.Add(1) {
		took = j.write(ctx, n)
		switch j.finished.Add(1) {
		case j.writes / 2:
			close(j.halfDone)
		case j.writes:
			close(j.done)
		}
	}
	for took >= longQueue && !j.stopped.Load() {
		took = j.write(ctx, j.begun.Add(1))
	}
}

// write makes the nth write, and returns how long that took.
func (j *job) write(ctx context.Context, n int64) time.Duration {
	began, value := time.Now(), j.value
	if n <= j.empty {
		value = nil
	}
	j.referee.retry(func() error {
		_, err := j.client.Set(ctx, fmt.Sprint("/value", n%jobKeys), value)
		return err
	})
	j.referee.add(world.Written, 1)
	return time.Since(began)
}
