package recipes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
)

// releaser sends a write that other processes wait for, such as leaving a round. The write must not
// depend on the caller's context: that context has often ended just because the work is over, and
// the caller's session, which is still renewed, would block the others permanently.
//
// At most one goroutine sends at a time. It ends with the write's result, or with the session at the
// latest, and so with the Client. The zero value is ready to use.
type releaser struct {
	mu      sync.Mutex
	running *release // nil while nothing is being sent
}

type release struct {
	done chan struct{}
	err  error // set before done is closed
}

// run calls send in the background until it succeeds, fails permanently, or gone is closed. send must
// be safe to repeat, and must return when gone is closed. If an earlier call is still sending, run
// waits for that one instead.
//
// After ctx has ended, run waits for cleanupTime more, because the program may be about to exit.
// Then it returns ErrUncertain, and sending continues.
func (r *releaser) run(ctx context.Context, gone <-chan struct{}, send func() error) error {
	r.mu.Lock()
	current := r.running
	if current == nil {
		current = &release{done: make(chan struct{})}
		r.running = current
		go func() {
			current.err = sendUntilSettled(gone, send)
			r.mu.Lock()
			r.running = nil
			r.mu.Unlock()
			close(current.done)
		}()
	}
	r.mu.Unlock()
	select {
	case <-current.done:
		return current.err
	case <-ctx.Done():
	}
	select {
	case <-current.done:
		return current.err
	case <-time.After(cleanupTime):
		return fmt.Errorf("%w: %w; sending continues in the background", chubby.ErrUncertain, endOf(ctx))
	}
}

func sendUntilSettled(gone <-chan struct{}, send func() error) error {
	for pause := patienceMin; ; pause = min(2*pause, retryPause) {
		err := send()
		if !isTemporary(err) {
			return err
		}
		select {
		case <-time.After(pause):
		case <-gone:
			if errors.Is(err, chubby.ErrUncertain) {
				return err
			}
			return send() // reports the loss
		}
	}
}

// isTemporary reports whether err means that the cell could not take a write at the moment.
func isTemporary(err error) bool {
	return !errors.Is(err, chubby.ErrClosed) && slices.ContainsFunc([]error{
		chubby.ErrUncertain, chubby.ErrNoLeader, chubby.ErrNoQuorum, chubby.ErrOverloaded, chubby.ErrNoSpace,
	}, func(target error) bool { return errors.Is(err, target) })
}
