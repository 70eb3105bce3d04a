package play

import (
	"encoding/json"
	"log/slog"
	"os"
	"runtime/pprof"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

const retryPause = 250 * time.Millisecond

// referee collects the figures, and ends the play when a step reaches its limit. It is safe for
// concurrent use.
type referee struct {
	world world.World
	log   *slog.Logger
	mu    struct {
		sync.Mutex
		figures map[world.Figure]float64
	}
}

func newReferee(w world.World, log *slog.Logger) *referee {
	r := &referee{world: w, log: log}
	r.mu.figures = make(map[world.Figure]float64)
	return r
}

// call repeats f until it succeeds, within the limit of step.
func (r *referee) call(step world.Step, f func() error) time.Duration {
	return r.await(step, func() { r.retry(f) })
}

// await runs f within the limit of step, and returns how long it took. The limit is no deadline of a
// context, because a call that hangs may ignore that too.
func (r *referee) await(step world.Step, f func()) time.Duration {
	began, limit := time.Now(), r.world.Limit(step)
	timer := time.AfterFunc(limit, func() {
		r.raise(step.Longest(), limit.Seconds())
		r.exit(step)
	})
	defer timer.Stop()
	f()
	took := time.Since(began)
	r.raise(step.Longest(), took.Seconds())
	return took
}

// retry repeats f until it succeeds, as a patient program would.
func (r *referee) retry(f func() error) {
	for err := f(); err != nil; err = f() {
		r.log.Warn("a call has failed", "error", err)
		r.add(world.Errors, 1)
		time.Sleep(retryPause)
	}
}

func (r *referee) add(name world.Figure, value float64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.figures[name] += value
}

// raise keeps the largest value of a figure.
func (r *referee) raise(name world.Figure, value float64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.figures[name] = max(r.mu.figures[name], value)
}

// exit prints the result and ends the process. failed is empty if the play has passed.
func (r *referee) exit(failed world.Step) {
	r.mu.Lock() // for good, so that only one result is printed
	if failed != "" && *logFlag {
		pprof.Lookup("goroutine").WriteTo(os.Stderr, 1)
	}
	if err := json.NewEncoder(os.Stdout).Encode(world.Result{Failed: failed, Figures: r.mu.figures}); err != nil {
		panic(err)
	}
	os.Exit(0)
}
