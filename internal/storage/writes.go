package storage

import (
	"time"

	"github.com/chubbygo/chubby/internal/base/meter"
)

// Writes measures the disk writes that calls wait for, and the syncs of a relaxed policy. It leaves
// out the deletion of old entries, which is slow even on a good disk, and which no call waits for.
type Writes struct {
	Took           meter.Histogram
	slowest        meter.Slowest
	longestRunning func() time.Duration
}

// observe records the duration of a write that has just ended.
func (w *Writes) observe(op string, began time.Time) {
	if op == "delete" {
		return
	}
	took := time.Since(began)
	w.Took.Observe(took)
	w.slowest.Observe(took)
}

// Slowest returns the duration of the slowest write of the last minute, including writes that are
// still running.
func (w *Writes) Slowest() time.Duration { return max(w.slowest.LastMinute(), w.longestRunning()) }

// Writes returns the store's measurements of its writes.
func (s *Store) Writes() *Writes { return &s.writes }
