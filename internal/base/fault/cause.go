package fault

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/chubbygo/chubby/fence"
)

// outcomeErrors lists the errors that tell a caller what its own call did, and why it
// ended. ErrLockLost is not listed: it describes the caller's lock, whichever call reports it.
var outcomeErrors = []error{
	ErrBadOptions, ErrInsecureListen, ErrInUse, ErrCorrupt, ErrWrongCell, ErrRemoved, ErrClosed,
	ErrNoLeader, ErrNotElected, ErrNoQuorum, ErrUncertain, ErrOverloaded, ErrNoSpace, ErrPermission,
	ErrNotFound, ErrExists, ErrConflict, ErrBound, ErrNotNumber, ErrNotEmpty, ErrIsDir, ErrNotDir,
	ErrBadPath, ErrTooLarge, ErrBadHandle, ErrLockHeld, ErrNotHeld, ErrSessionExpired, ErrLagged,
	fence.ErrStale, fence.ErrBadSequencer, context.Canceled, context.DeadlineExceeded,
}

// AddCause adds context.Cause of ctx to err, if err is the error of ctx.
//
// The cause is often the error of another call, as with errgroup. If errors.Is found that call's
// ErrExists or ErrUncertain, the caller would take it for the outcome of this call. So AddCause
// hides such errors in the cause. Of context.Canceled and context.DeadlineExceeded the result
// matches only ctx.Err(): a caller that tries again after a timeout must stop when it is cancelled.
func AddCause(ctx context.Context, err error) error {
	if ctx == nil || ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
		return err
	}
	if cause := context.Cause(ctx); cause != nil && !errors.Is(err, cause) {
		err = fmt.Errorf("%w: %w", err, Hide(cause, outcomeErrors...))
	}
	// The call may also report what became of an earlier attempt, which had a context of its own.
	for _, other := range []error{context.Canceled, context.DeadlineExceeded} {
		if other != ctx.Err() && errors.Is(err, other) {
			return Hide(err, other)
		}
	}
	return err
}

// AddLockLost returns the error of work that lost its lock, with ErrLockLost in the chain. Such work
// often returns a bare context.Canceled, which a program takes for its own shutdown.
func AddLockLost(err error) error {
	if err == nil {
		return ErrLockLost
	}
	return fmt.Errorf("%w: %w", ErrLockLost, err)
}

// AddUncertain returns err with ErrUncertain in its chain, for a call that may have had an effect.
func AddUncertain(err error) error {
	if errors.Is(err, ErrUncertain) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrUncertain, err)
}

// Hide returns an error with the text and the chain of err, in which errors.Is finds none of
// targets.
func Hide(err error, targets ...error) error { return &hidingError{err, targets} }

// hidingError wraps an error and hides the targets from errors.Is. It has no Unwrap method, because
// errors.Is would follow that to the hidden errors.
type hidingError struct {
	err     error
	targets []error
}

func (h *hidingError) Error() string { return h.err.Error() }

// As finds no net.Error or the like if context.DeadlineExceeded is hidden, because that is the other
// way in which programs ask for a timeout.
func (h *hidingError) As(target any) bool {
	wanted := reflect.TypeOf(target).Elem()
	asksForTimeout := wanted.Kind() == reflect.Interface && wanted.Implements(reflect.TypeFor[interface{ Timeout() bool }]())
	if asksForTimeout && slices.Contains(h.targets, context.DeadlineExceeded) {
		return false
	}
	return errors.As(h.err, target)
}

func (h *hidingError) Is(target error) bool {
	return !slices.Contains(h.targets, target) && errors.Is(h.err, target)
}
