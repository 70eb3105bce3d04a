package elections_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// If the leadership ends during a shutdown, the error of RunLeader matches both the function's error
// and the context's.
func TestRunLeaderKeepsErrorOfInterruptedShutdown(t *testing.T) {
	unsaved := errors.New("the last batch was not saved")
	keep := func(*stage, *chubby.Leadership) {}
	lose := func(s *stage, l *chubby.Leadership) {
		s.Must(s.Cell.Dial().EndSession(s.Context(), l.Session().ID()))
		<-l.Context().Done()
	}
	closeNode := func(s *stage, _ *chubby.Leadership) { s.Cell.Stop(0) }
	for name, c := range map[string]struct {
		interrupt             func(*stage, *chubby.Leadership)
		returns               error
		isUnsaved, isCanceled bool
	}{
		"lost":          {lose, unsaved, true, true},
		"closed":        {closeNode, unsaved, true, true},
		"no error":      {lose, nil, false, true},
		"stepped down":  {lose, fmt.Errorf("%w: %w", chubby.ErrStepDown, unsaved), false, true},
		"still leading": {keep, unsaved, true, false},
	} {
		run(t, name, 1, withDir, func(s *stage) {
			ctx, shutDown := context.WithCancel(s.Context())
			defer shutDown()
			err := s.Cell.Node(0).RunLeader(ctx, path, nil, func(_ context.Context, l *chubby.Leadership) error {
				shutDown()
				c.interrupt(s, l)
				return c.returns
			})
			if errors.Is(err, unsaved) != c.isUnsaved || errors.Is(err, context.Canceled) != c.isCanceled {
				s.Errorf("got %v, want the function's error: %v, the context's: %v", err, c.isUnsaved, c.isCanceled)
			}
		})
	}
	run(t, "a deadline is no shutdown", 1, withDir, func(s *stage) {
		job, cancel := context.WithTimeout(s.Context(), 5*time.Second)
		defer cancel()
		err := s.Cell.Node(0).RunLeader(job, path, nil, func(ctx context.Context, l *chubby.Leadership) error {
			lose(s, l)
			<-job.Done()
			return errors.Join(unsaved, ctx.Err())
		})
		if !errors.Is(err, unsaved) || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
			s.Errorf("got %v, want the function's error and DeadlineExceeded, but not Canceled", err)
		}
	})
}

// A function that returns only the error of its cancelled context adds nothing to a missed deadline.
func TestRunLeaderLeavesBareCancellationOutOfDeadline(t *testing.T) {
	run(t, "closed", 1, withDir, func(s *stage) {
		job, cancel := context.WithTimeout(s.Context(), 5*time.Second)
		defer cancel()
		err := s.Cell.Node(0).RunLeader(job, path, nil, func(ctx context.Context, _ *chubby.Leadership) error {
			s.Cell.Stop(0)
			<-job.Done()
			return ctx.Err()
		})
		if errors.Unwrap(err) != context.DeadlineExceeded {
			s.Errorf("got %v, want only DeadlineExceeded", err)
		}
	})
}
