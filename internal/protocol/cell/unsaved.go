package cell

import (
	"context"
	"errors"
)

// ErrUnsaved is in the error of a call that has waited for the cell's mirror in vain.
var ErrUnsaved = errors.New("the mirror's store has yet to save a write of this key")

type wakeOnlyKey struct{}

// WithWakeOnly marks the context of a watch whose events only make its caller read again. They need not wait for a
// mirror, because that read does. Otherwise an unsaved child of an election would hide each later leader.
func WithWakeOnly(ctx context.Context) context.Context {
	if ctx == nil { // The call refuses it with an error.
		return nil
	}
	return context.WithValue(ctx, wakeOnlyKey{}, true)
}

// IsWakeOnly reports whether WithWakeOnly has marked ctx.
func IsWakeOnly(ctx context.Context) bool { return ctx.Value(wakeOnlyKey{}) != nil }
