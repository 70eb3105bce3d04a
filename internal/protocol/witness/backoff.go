package witness

import (
	"context"
	"errors"
	"time"
)

// purpose is why a node asks the register. Each purpose has its own backoff, so that a register
// that failed while nobody needed it is asked at once when a node is lost.
type purpose int

const (
	toGoOn  purpose = iota // the cell stands still until the register answers
	toCheck                // the cell works
	toFound                // the cell has no witness; one attempt makes about ten requests
	purposes
)

// pauseMax is the longest pause between two attempts, for each purpose.
var pauseMax = [purposes]time.Duration{
	toGoOn:  5 * time.Second,
	toCheck: 10 * time.Second,
	toFound: 30 * time.Second,
}

const (
	freeRetries   = 3               // attempts in a row that may fail without a pause
	retryAfterMax = 5 * time.Minute // the longest pause that a store may ask for
)

// backoff spaces out attempts that fail. The pause is a quarter of the time since the first failure,
// so an outage of the store seems at most a quarter longer than it was.
type backoff struct {
	failures int       // in a row
	first    time.Time // when the first of them was
	next     time.Time // no attempt is made before this time
	err      error     // of the last one
}

// fail notes an attempt that has just failed.
func (b *backoff) fail(err error, longest time.Duration) {
	now := time.Now()
	if b.failures == 0 || now.Sub(b.next) > time.Minute { // nobody has asked for long: this is a new outage
		*b = backoff{first: now}
	}
	b.failures++
	b.next, b.err = now, err
	if b.failures > freeRetries {
		b.next = now.Add(min(now.Sub(b.first)/4, longest))
	}
}

// retryAfter returns how long the store has asked to be left alone, or 0.
func retryAfter(err error) time.Duration {
	var throttled interface{ RetryAfter() time.Duration }
	if !errors.As(err, &throttled) {
		return 0
	}
	return min(throttled.RetryAfter(), retryAfterMax)
}

// requestTimeMin is how long a request to a fast store may take before it counts as lost.
const requestTimeMin = time.Second

// patience is how long one kind of request may take. It follows the store's speed: a lost request
// costs little time, and a slow store still gets to answer. The zero value is requestTimeMin.
type patience time.Duration

// limit calls request with a context that ends when the patience does.
func (p *patience) limit(ctx context.Context, request func(context.Context) error) error {
	allowed, began := max(time.Duration(*p), requestTimeMin), time.Now()
	bounded, cancel := context.WithTimeout(ctx, allowed)
	defer cancel()
	err := request(bounded)
	switch took := time.Since(began); {
	case err == nil:
		*p = patience(min(4*took, callTime))
	case took >= allowed && ctx.Err() == nil:
		*p = patience(min(2*allowed, callTime))
	}
	return err
}
