package pace

import (
	"slices"
	"sync"
	"time"
)

const (
	responsesPerTimeout = 4 // an election takes a pre-vote, a vote, and as long for the disk

	// A response is remembered for 4 to 4.5 s. Lasting load brings new slow responses all the time. A
	// single pause must be forgotten soon, or it would slow the next failover.
	samplePeriod  = 500 * time.Millisecond
	samplePeriods = 9

	// ResponseMemory is the least time for which an AdaptiveTimeout remembers a response.
	ResponseMemory = (samplePeriods - 1) * samplePeriod
)

// AdaptiveTimeout is a timeout that follows the slowest recent response of other members. Only
// responses count, so a member that is dead or cut off does not lengthen it. It is safe for
// concurrent use.
type AdaptiveTimeout struct {
	least, most time.Duration
	createdAt   time.Time

	mu      sync.Mutex
	period  int64                        // the present period, counted from createdAt
	slowest [samplePeriods]time.Duration // the slowest response of each recent period; a ring
}

// NewAdaptiveTimeout returns an AdaptiveTimeout whose timeout stays between least and most. If most
// is not above least, the timeout is fixed.
func NewAdaptiveTimeout(least, most time.Duration) *AdaptiveTimeout {
	return &AdaptiveTimeout{least: least, most: max(least, most), createdAt: time.Now()}
}

// Observe records that a response took d.
func (t *AdaptiveTimeout) Observe(d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forgetOldPeriods()
	slot := &t.slowest[t.period%samplePeriods]
	*slot = max(*slot, d)
}

// Slowest returns the time of the slowest recent response.
func (t *AdaptiveTimeout) Slowest() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forgetOldPeriods()
	return slices.Max(t.slowest[:])
}

// Timeout returns for how long another member may fail to respond before it counts as unreachable.
func (t *AdaptiveTimeout) Timeout() time.Duration {
	return min(max(responsesPerTimeout*t.Slowest(), t.least), t.most)
}

// Most returns the longest Timeout. A response must be awaited for so long, or it is never
// observed.
func (t *AdaptiveTimeout) Most() time.Duration { return t.most }

// forgetOldPeriods advances the ring to the present period. The caller holds t.mu.
func (t *AdaptiveTimeout) forgetOldPeriods() {
	now := int64(time.Since(t.createdAt) / samplePeriod)
	for i := max(t.period, now-samplePeriods) + 1; i <= now; i++ {
		t.slowest[i%samplePeriods] = 0
	}
	t.period = now
}
