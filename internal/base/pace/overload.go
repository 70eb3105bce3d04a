package pace

import (
	"fmt"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// overloadDetector distinguishes a short burst of calls from a load that the cell cannot carry. A
// burst may wait. Under overload, each admitted call would wait beyond its caller's deadline, and
// the cell's work would be wasted. So when the waiting calls are more than overloadWait of work,
// the next call is refused at once, while its caller can still do something else.
//
// The detector measures the work ahead, not the time waited: during an election nothing moves, and
// the waiting calls are served soon after it. It belongs to one queue, and that queue's mutex
// guards it.
type overloadDetector struct {
	since   time.Time     // start of the measurement; zero while the queue is short
	elapsed time.Duration // time from since until the last served call
	served  int           // calls served since the start of the measurement

	// knownRate is the number of calls served per second when the queue was last long. It is valid
	// until knownUntil. Without this memory an overload would renew itself: its calls would time
	// out together, and as many calls as at the start would take their place.
	knownRate  int
	knownUntil time.Time
}

const (
	// overloadMin is the queue length below which no call is refused, however slow the cell is.
	overloadMin = 1024
	// overloadMax is the longest queue while the cell's rate is unknown.
	overloadMax = 5 * overloadMin
	// overloadWait is how much work may wait in the queue once the cell's rate is known.
	overloadWait = 250 * time.Millisecond
	// rateSampleMin is how long the cell's rate must be measured before it is used.
	rateSampleMin = 100 * time.Millisecond
	// stallMin is the gap between two responses above which the cell counts as stalled, as in an
	// election. Such a gap is left out of the rate.
	stallMin = 500 * time.Millisecond
	// rateSampleMax is how far back the measurement of the cell's rate reaches.
	rateSampleMax = time.Second
	// rateMemory is how long a measured rate is kept for the next long queue.
	rateMemory = 10 * time.Second
)

// isFull reports whether a new call must be refused, given the number of waiting calls.
func (c *overloadDetector) isFull(waiting int) bool {
	switch {
	case waiting < overloadMin/2:
		if !c.since.IsZero() {
			c.endMeasurement()
		}
		return false
	case waiting < overloadMin:
		return false
	case c.since.IsZero():
		c.since = time.Now()
		if c.since.After(c.knownUntil) {
			c.knownRate = overloadMax
		}
	}
	if c.elapsed < rateSampleMin {
		return waiting >= c.knownRate
	}
	return time.Duration(waiting)*c.elapsed > overloadWait*time.Duration(c.served)
}

// endMeasurement is called when the queue is short again. It remembers the measured rate and resets
// the measurement.
func (c *overloadDetector) endMeasurement() {
	if c.elapsed >= rateSampleMin {
		perSecond := int(int64(c.served) * int64(time.Second) / int64(c.elapsed))
		c.knownRate, c.knownUntil = min(max(perSecond, overloadMin), overloadMax), time.Now().Add(rateMemory)
	}
	c.since, c.elapsed, c.served = time.Time{}, 0, 0
}

// recordServed counts n calls that the cell has responded towards the measured rate.
func (c *overloadDetector) recordServed(n int) {
	if c.since.IsZero() {
		return
	}
	took := time.Since(c.since)
	if pause := took - c.elapsed; pause > stallMin {
		c.since = c.since.Add(pause)
		return
	}
	c.elapsed, c.served = took, c.served+n
	if took > rateSampleMax {
		c.since, c.elapsed, c.served = c.since.Add(took/2), took-took/2, c.served/2
	}
}

// Calls counts the calls in flight, wherever they wait, and refuses new ones under overload. A Node
// has one for all its callers, including remote Clients. Each remote Client has its own too.
type Calls struct {
	mu struct {
		sync.Mutex
		running  int
		overload overloadDetector
		busy     uint64 // calls that were refused at once

		// share is a remote Client's estimate of how many calls its member accepts at a time. It is 0 if
		// the member has refused nothing lately.
		share   float64
		refused time.Time // when the member last refused a call
	}
}

const (
	// shareMin is how many calls a remote Client may always have in flight, so that a Client that
	// comes late gets its share of a busy member too.
	shareMin = 32
	// shareGrowth is added to a Client's share for each call that gets a response. The extra calls
	// find out whether the member accepts more.
	shareGrowth = 1. / 16
)

// errBusy is made once: under overload nearly every call ends with it.
var errBusy = fmt.Errorf("%w: more calls wait here than the cell keeps up with", fault.ErrOverloaded)

// Begin counts a new call, or refuses it. Call it before the call waits for anything, so that a
// refusal comes at once.
func (c *Calls) Begin() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.overload.isFull(c.mu.running) {
		c.mu.busy++
		return errBusy
	}
	if c.mu.share > 0 && float64(c.mu.running) >= c.mu.share {
		if time.Since(c.mu.refused) < rateSampleMax {
			c.mu.busy++
			return errBusy
		}
		c.mu.share = 0
	}
	c.mu.running++
	return nil
}

// Busy returns how many calls Begin has refused.
func (c *Calls) Busy() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.busy
}

// Serve records that the cell has responded to a call. It is not called for an abandoned call,
// which says nothing about the cell's rate.
func (c *Calls) Serve() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.overload.recordServed(1)
	if c.mu.share > 0 {
		c.mu.share += shareGrowth
	}
}

// Refuse records that the member refused a call that is still counted. The number of other calls in
// flight becomes the Client's limit; if that is too high, further refusals lower it. Without a
// limit, refusing calls would cost the member more than executing the others.
func (c *Calls) Refuse() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.share, c.mu.refused = float64(max(c.mu.running-1, shareMin)), time.Now()
}

// End stops counting a call, however it ended.
func (c *Calls) End() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.running--
}

// InFlight returns how many calls have begun and not ended.
func (c *Calls) InFlight() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.running
}
