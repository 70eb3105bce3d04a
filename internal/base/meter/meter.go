// Package meter counts what a node does. Histograms and totals only grow, and are meant for graphs.
// The figures of the last minute and the last hour are meant for Status. The package does not know
// what it counts, and has no registry and no goroutine. Every zero value but that of Requests works,
// and all methods are safe for concurrent use.
package meter

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// bucketBounds are the upper bounds of the buckets of a histogram of durations. They range from a
// flush into a disk's cache to a disk that hangs.
var bucketBounds = [...]time.Duration{
	100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 10 * time.Second,
}

// Histogram records the distribution of how long something took.
type Histogram struct {
	counts [len(bucketBounds) + 1]atomic.Uint64 // the last bucket counts durations above all bounds
	sum    atomic.Int64
}

// Bucket counts the observations that took Most or less.
type Bucket struct {
	Most  time.Duration
	Count uint64
}

// bucketIndex returns the index of the first bound that took does not exceed, or len(bucketBounds).
func bucketIndex(took time.Duration) int {
	i, _ := slices.BinarySearch(bucketBounds[:], took)
	return i
}

// Observe records one duration.
func (h *Histogram) Observe(took time.Duration) {
	h.counts[bucketIndex(took)].Add(1)
	h.sum.Add(int64(max(took, 0)))
}

// Read returns the cumulative buckets in rising order, the number of observations, and their sum. A
// concurrent observation may be in the sum and not yet in the buckets.
func (h *Histogram) Read() (buckets []Bucket, count uint64, sum time.Duration) {
	buckets = make([]Bucket, len(bucketBounds))
	for i := range h.counts {
		count += h.counts[i].Load()
		if i < len(bucketBounds) {
			buckets[i] = Bucket{bucketBounds[i], count}
		}
	}
	return buckets, count, time.Duration(h.sum.Load())
}

// Total counts events, both since the start and in the last hour.
type Total struct {
	all  atomic.Uint64
	hour timeRing[int]
}

// Add counts n events.
func (t *Total) Add(n int) {
	if n <= 0 {
		return
	}
	t.all.Add(uint64(n))
	t.hour.updateCurrent(time.Minute, func(v *int) { *v += n })
}

// All returns the number of events since the start.
func (t *Total) All() uint64 { return t.all.Load() }

// LastHour returns the number of events in the last hour. It may include up to one minute more.
func (t *Total) LastHour() (n int) {
	t.hour.forEachStep(time.Minute, func(_ time.Time, v *int) { n += *v })
	return n
}

// Slowest remembers the longest duration that was observed in the last minute.
type Slowest struct{ minute timeRing[time.Duration] }

// Observe records one duration.
func (s *Slowest) Observe(took time.Duration) {
	s.minute.updateCurrent(time.Second, func(v *time.Duration) { *v = max(*v, took) })
}

// LastMinute returns the longest duration observed in the last minute, or 0 if there was none. It
// may look back up to one second more.
func (s *Slowest) LastMinute() (longest time.Duration) {
	s.minute.forEachStep(time.Second, func(_ time.Time, v *time.Duration) { longest = max(longest, *v) })
	return longest
}

// timeRing is a ring buffer with one value for each recent step of time (a second or a minute). It
// counts steps by the monotonic clock. The first step begins at a whole step of the wall clock, so
// that the minutes of several nodes line up.
type timeRing[T any] struct {
	mu     sync.Mutex
	began  time.Time
	newest int64 // number of the newest step, counted from began
	steps  [ringSteps]T
}

// ringSteps is the size of a timeRing: 60 whole seconds or minutes, and the current one, which has
// only begun.
const ringSteps = 61

// advance moves the ring to the current step and clears the values that are too old. The caller
// holds r.mu.
func (r *timeRing[T]) advance(step time.Duration) {
	if r.began.IsZero() {
		now := time.Now()
		// Truncate alone would drop the reading of the monotonic clock.
		r.began = now.Add(-now.Sub(now.Truncate(step)))
	}
	now := int64(time.Since(r.began) / step)
	for i := max(r.newest+1, now-ringSteps+1); i <= now; i++ {
		r.steps[i%ringSteps] = *new(T)
	}
	r.newest = max(r.newest, now)
}

func (r *timeRing[T]) updateCurrent(step time.Duration, change func(*T)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.advance(step)
	change(&r.steps[r.newest%ringSteps])
}

func (r *timeRing[T]) forEachStep(step time.Duration, f func(began time.Time, v *T)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.advance(step)
	for i := max(0, r.newest-ringSteps+1); i <= r.newest; i++ {
		f(r.began.Add(time.Duration(i)*step), &r.steps[i%ringSteps])
	}
}
