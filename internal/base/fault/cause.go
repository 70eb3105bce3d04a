package fault

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/chubbygo/chubby/fence"
)

// outcomes are the errors by which a caller learns what its own call did. ErrLockLost is not among
// them: it tells of the caller's lock, whichever call reports it.
var outcomes = []error{
	ErrBadOptions, ErrInsecureListen, ErrInUse, ErrCorrupt, ErrWrongCell, ErrRemoved, ErrClosed,
	ErrNoLeader, ErrNotElected, ErrNoQuorum, ErrUncertain, ErrOverloaded, ErrNoSpace, ErrPermission,
	ErrNotFound, ErrExists, ErrConflict, ErrBound, ErrNotNumber, ErrNotEmpty, ErrIsDir, ErrNotDir,
	ErrBadPath, ErrTooLarge, ErrBadHandle, ErrLockHeld, ErrNotHeld, ErrSessionExpired, ErrLagged,
	fence.ErrStale, fence.ErrBadSequencer,
}

// AddCause adds context.Cause of ctx to err, if err is the end of ctx.
//
// The cause is often the error of another call, as with errgroup. If errors.Is found its ErrExists
// or ErrUncertain, the caller would take that for the outcome of this call. So these are hidden.
func AddCause(ctx context.Context, err error) error {
	if ctx == nil || ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
		return err
	}
	cause := context.Cause(ctx)
	if cause == nil || errors.Is(err, cause) {
		return err
	}
	return fmt.Errorf("%w: %w", err, Hide(cause, outcomes...))
}

// Hide returns an error with the text and the chain of err, in which errors.Is finds none of targets.
func Hide(err error, targets ...error) error { return &hiding{err, targets} }

// hiding has no Unwrap, because errors.Is would follow it to the hidden errors.
type hiding struct {
	err     error
	targets []error
}

func (h *hiding) Error() string      { return h.err.Error() }
func (h *hiding) As(target any) bool { return errors.As(h.err, target) }

func (h *hiding) Is(target error) bool {
	return !slices.Contains(h.targets, target) && errors.Is(h.err, target)
}
