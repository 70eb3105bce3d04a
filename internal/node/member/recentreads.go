package member

import (
	"hash/maphash"
	"sync"
	"time"
)

// recentReads decides which entries localCache keeps: those that are read a second time and have not changed in between. A kept entry
// is registered at the cell leader, and a write to it has to wait until it is dropped. So a caller that reads everything once costs
// writers nothing, and neither does an entry that changes as often as it is read.
type recentReads struct {
	seed maphash.Seed
	mu   sync.Mutex
	now  map[uint64]struct{} // by hash
	was  map[uint64]struct{} // the same of the time before
	from time.Duration       // when now began, by Clock.Boot
}

const (
	recentReadsTime = time.Second // after which now becomes was
	recentReadsMax  = 1 << 14     // or when it has so many
)

func newRecentReads() recentReads { return recentReads{seed: maphash.MakeSeed()} }

// first reports whether the entry at path has not been read for a while, or had another revision then, and notes it.
func (f *recentReads) first(path string, revision uint64, at time.Duration) bool {
	key := maphash.String(f.seed, path) ^ revision*0x9E3779B97F4A7C15
	f.mu.Lock()
	defer f.mu.Unlock()
	if age := at - f.from; f.now == nil || age >= recentReadsTime || len(f.now) >= recentReadsMax {
		f.was, f.now = f.now, make(map[uint64]struct{})
		if age >= 2*recentReadsTime {
			f.was = nil
		}
		f.from = at
	}
	_, lately := f.now[key]
	_, before := f.was[key]
	f.now[key] = struct{}{}
	return !lately && !before
}
