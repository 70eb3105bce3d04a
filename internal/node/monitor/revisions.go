package monitor

import (
	"sort"
	"sync"
	"time"
)

// revisionTimes remembers roughly when the cell reached its revisions. The state has no clock, so a
// node needs these times to say how long a lock has been held. Times come from Clock.Boot. Old
// samples are thinned out, so a result may be wrong by a small fraction of its age.
type revisionTimes struct {
	mu      sync.Mutex
	samples []revisionSample // in ascending order of revision and time
}

// revisionSample records the first and the last time at which the cell was seen at one revision.
type revisionSample struct {
	revision    uint64
	first, last time.Duration
}

const (
	// maxCurrentAge is the Age below which a node counts as keeping up with the cell.
	maxCurrentAge = 5 * checkInterval
	maxSamples    = 1024
	// timeErrorDivisor limits the error that thinning causes: a time may be wrong by its age
	// divided by this number.
	timeErrorDivisor = 16
)

// addSample records that the cell is at the given revision now.
func (r *revisionTimes) addSample(revision uint64, now time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := len(r.samples); n > 0 && r.samples[n-1].revision == revision {
		r.samples[n-1].last = now
		return
	}
	r.samples = append(r.samples, revisionSample{revision, now, now})
	if len(r.samples) > maxSamples {
		r.samples = thinSamples(r.samples, now)
	}
}

// thinSamples drops each sample whose two neighbours are close together, relative to their age.
func thinSamples(samples []revisionSample, now time.Duration) []revisionSample {
	kept := samples[:1]
	for i := 1; i < len(samples)-1; i++ {
		if next := samples[i+1].first; next-kept[len(kept)-1].last > (now-next)/timeErrorDivisor {
			kept = append(kept, samples[i])
		}
	}
	return append(kept, samples[len(samples)-1])
}

// ageOf returns roughly how long ago the cell reached a revision. If atLeast is true, the real age
// may be much greater.
func (r *revisionTimes) ageOf(revision uint64, now time.Duration) (ago time.Duration, atLeast bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	samples := r.samples
	i := sort.Search(len(samples), func(i int) bool { return samples[i].revision >= revision })
	switch {
	case len(samples) == 0:
		return 0, true
	case i == 0:
		return max(now-samples[0].first, 0), true
	case i < len(samples):
		ago = max(now-samples[i].first, 0)
	}
	longest := now - samples[i-1].last
	return ago, longest-ago > max(2*ago/timeErrorDivisor, time.Minute)
}
