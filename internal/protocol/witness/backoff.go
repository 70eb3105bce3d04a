package witness

import (
	"context"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/register"
)

// purpose is the reason why a node calls the register. Each purpose has its own backoff. So a
// register that failed while nobody needed it is called at once when a node is lost.
type purpose int

const (
	toGoAlone purpose = iota // to continue alone: the cell is unavailable until the register responds
	toCheck                  // to check or update the register while the cell works
	toFound                  // to create a witness; one attempt makes about twenty requests
	purposeCount
)

// pauseMax is the longest pause between two attempts, for each purpose.
var pauseMax = [purposeCount]time.Duration{
	toGoAlone: 5 * time.Second,
	toCheck:   10 * time.Second,
	toFound:   30 * time.Second,
}

const (
	freeRetries   = 3               // attempts in a row that may fail without a pause
	retryAfterMax = 5 * time.Minute // the longest pause that a store may ask for
)

// backoff spaces out attempts that fail. The pause is a quarter of the time since the first
// failure, so an outage of the store seems at most a quarter longer than it was.
type backoff struct {
	failures     int       // failed attempts in a row
	firstFailure time.Time // when the first attempt of this outage failed
	notBefore    time.Time // no attempt is made before this time
	err          error     // the error of the last attempt
}

// recordFailure records an attempt that has just failed. The pause after it is at most longest.
func (b *backoff) recordFailure(err error, longest time.Duration) {
	now := time.Now()
	if b.failures == 0 || now.Sub(b.notBefore) > time.Minute { // after a long time without attempts, this is a new outage
		*b = backoff{firstFailure: now}
	}
	b.failures++
	b.notBefore, b.err = now, err
	if b.failures > freeRetries {
		b.notBefore = now.Add(min(now.Sub(b.firstFailure)/4, longest))
	}
}

// retryAfter returns the pause that the store has asked for in err, or 0.
func retryAfter(err error) time.Duration { return min(register.RetryAfter(err), retryAfterMax) }

// requestTimeMin is how long a request to a fast store may take before it counts as lost.
const requestTimeMin = time.Second

// requestTimeMax is how long a request to a slow store may take before it counts as lost.
const requestTimeMax = 10 * time.Second

// adaptiveTimeout is the timeout of one kind of request. It follows the store's speed, so that a
// lost request costs little time and a slow store still gets to respond. The zero value means
// requestTimeMin.
type adaptiveTimeout time.Duration

// runRequest calls request under the timeout, and adapts the timeout to how long the request took.
func (p *adaptiveTimeout) runRequest(ctx context.Context, request func(context.Context) error) error {
	allowed, began := max(time.Duration(*p), requestTimeMin), time.Now()
	bounded, cancel := context.WithTimeout(ctx, allowed)
	defer cancel()
	err := request(bounded)
	switch took := time.Since(began); {
	case err == nil:
		*p = adaptiveTimeout(min(4*took, requestTimeMax))
	case took >= allowed && ctx.Err() == nil:
		*p = adaptiveTimeout(min(2*allowed, requestTimeMax))
		err = fmt.Errorf("the store has not answered within %v: %w", allowed, err)
	}
	return err
}
