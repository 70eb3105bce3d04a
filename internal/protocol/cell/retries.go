package cell

import "context"

type retryLimitKey struct{}

// WithRetryLimit marks the context of a watch that is only a step of a call, such as Barrier.Wait. A
// running watch normally waits for the end of any outage, but a call must obey MaxRetries.
func WithRetryLimit(ctx context.Context) context.Context {
	return context.WithValue(ctx, retryLimitKey{}, true)
}

// HasRetryLimit reports whether WithRetryLimit has marked ctx.
func HasRetryLimit(ctx context.Context) bool { return ctx.Value(retryLimitKey{}) != nil }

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
