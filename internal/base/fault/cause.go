package fault

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/chubbygo/chubby/fence"
)

// outcomeErrors lists the errors that tell a caller what its own call did. ErrLockLost is not
// listed: it describes the caller's lock, whichever call reports it.
var outcomeErrors = []error{
	ErrBadOptions, ErrInsecureListen, ErrInUse, ErrCorrupt, ErrWrongCell, ErrRemoved, ErrClosed,
	ErrNoLeader, ErrNotElected, ErrNoQuorum, ErrUncertain, ErrOverloaded, ErrNoSpace, ErrPermission,
	ErrNotFound, ErrExists, ErrConflict, ErrBound, ErrNotNumber, ErrNotEmpty, ErrIsDir, ErrNotDir,
	ErrBadPath, ErrTooLarge, ErrBadHandle, ErrLockHeld, ErrNotHeld, ErrSessionExpired, ErrLagged,
	fence.ErrStale, fence.ErrBadSequencer,
}

// AddCause adds context.Cause of ctx to err, if err is the error of ctx.
//
// The cause is often the error of another call, as with errgroup. If errors.Is found that call's
// ErrExists or ErrUncertain, the caller would take it for the outcome of this call. So AddCause
// hides such errors in the cause.
func AddCause(ctx context.Context, err error) error {
	if ctx == nil || ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
		return err
	}
	cause := context.Cause(ctx)
	if cause == nil || errors.Is(err, cause) {
		return err
	}
	return fmt.Errorf("%w: %w", err, Hide(cause, outcomeErrors...))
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

func (h *hidingError) Error() string      { return h.err.Error() }
func (h *hidingError) As(target any) bool { return errors.As(h.err, target) }

func (h *hidingError) Is(target error) bool {
	return !slices.Contains(h.targets, target) && errors.Is(h.err, target)
}
