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
