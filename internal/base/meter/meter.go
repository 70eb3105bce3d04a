// Package meter counts what a node does. Histograms and totals only grow, and are meant for graphs. The figures of the last minute
// and the last hour are meant for Status. The package does not know what it counts, and has no registry and no goroutine. Every zero
// value works, and all methods are safe for concurrent use.
package meter

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// bounds are those of a histogram of durations: from a flush into a disk's own memory to a disk that hangs.
var bounds = [...]time.Duration{
	100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 10 * time.Second,
}

// Durations is a histogram of how long something took.
type Durations struct {
	counts [len(bounds) + 1]atomic.Uint64 // the last is of what took longer than all bounds
	sum    atomic.Int64
}

// Bucket counts the observations that took Most or less.
type Bucket struct {
	Most  time.Duration
	Count uint64
}

// bucket returns the index of the first bound that took does not exceed, or len(bounds).
func bucket(took time.Duration) int {
	i, _ := slices.BinarySearch(bounds[:], took)
	return i
}

// Observe adds one.
func (h *Durations) Observe(took time.Duration) {
	h.counts[bucket(took)].Add(1)
	h.sum.Add(int64(max(took, 0)))
}

// Read gives the cumulative buckets in rising order, how many observations there were, and their sum. What is observed
// meanwhile may be in the sum alone.
func (h *Durations) Read() (buckets []Bucket, count uint64, sum time.Duration) {
	buckets = make([]Bucket, len(bounds))
	for i := range h.counts {
		count += h.counts[i].Load()
		if i < len(bounds) {
			buckets[i] = Bucket{bounds[i], count}
		}
	}
	return buckets, count, time.Duration(h.sum.Load())
}

// Total counts what happens, for ever and in the last hour.
type Total struct {
	all  atomic.Uint64
	hour ring[int]
}

// Add counts n more.
func (t *Total) Add(n int) {
	if n <= 0 {
		return
	}
	t.all.Add(uint64(n))
	t.hour.note(time.Minute, func(v *int) { *v += n })
}

// All gives how many there were.
func (t *Total) All() uint64 { return t.all.Load() }

// LastHour gives how many there were in the last hour, and up to a minute before.
func (t *Total) LastHour() (n int) {
	t.hour.each(time.Minute, func(_ time.Time, v *int) { n += *v })
	return n
}

// Slowest remembers the longest of the last minute.
type Slowest struct{ minute ring[time.Duration] }

// Observe adds one.
func (s *Slowest) Observe(took time.Duration) {
	s.minute.note(time.Second, func(v *time.Duration) { *v = max(*v, took) })
}

// LastMinute gives the longest of the last minute, and up to a second before; 0 = there was none.
func (s *Slowest) LastMinute() (longest time.Duration) {
	s.minute.each(time.Second, func(_ time.Time, v *time.Duration) { longest = max(longest, *v) })
	return longest
}

// ring has a value for each of the newest steps of time. It counts the steps by the monotonic clock. The first one begins at a whole
// step of the wall clock, so that the minutes of several nodes are the same.
type ring[T any] struct {
	mu    sync.Mutex
	began time.Time
	now   int64 // the newest step
	steps [ringSteps]T
}

// ringSteps is one more than a minute has seconds and an hour has minutes: the present step has only begun.
const ringSteps = 61

// turn forgets what is too old. Called with mu held.
func (r *ring[T]) turn(step time.Duration) {
	if r.began.IsZero() {
		now := time.Now()
		r.began = now.Add(-now.Sub(now.Truncate(step))) // Truncate alone would drop the monotonic clock
	}
	now := int64(time.Since(r.began) / step)
	for i := max(r.now+1, now-ringSteps+1); i <= now; i++ {
		r.steps[i%ringSteps] = *new(T)
	}
	r.now = max(r.now, now)
}

func (r *ring[T]) note(step time.Duration, change func(*T)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.turn(step)
	change(&r.steps[r.now%ringSteps])
}

func (r *ring[T]) each(step time.Duration, f func(began time.Time, v *T)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.turn(step)
	for i := max(0, r.now-ringSteps+1); i <= r.now; i++ {
		f(r.began.Add(time.Duration(i)*step), &r.steps[i%ringSteps])
	}
}
