package storage

import (
	"time"

	"github.com/chubbygo/chubby/internal/base/meter"
)

// Writes tells how long the disk takes for what calls wait for, and for the syncs of a relaxed policy. What removes old
// entries is none of it: that takes long on a good disk as well, and nobody waits for it.
type Writes struct {
	Took    meter.Durations
	slowest meter.Slowest
	hanging func() time.Duration
}

// note is called when a write ends.
func (w *Writes) note(op string, began time.Time) {
	if op == "delete" {
		return
	}
	took := time.Since(began)
	w.Took.Observe(took)
	w.slowest.Observe(took)
}

// Slowest gives how long the slowest of the last minute took, or takes: one that has not ended counts too.
func (w *Writes) Slowest() time.Duration { return max(w.slowest.LastMinute(), w.hanging()) }

// Writes gives the figures of this store.
func (s *Store) Writes() *Writes { return &s.writes }
