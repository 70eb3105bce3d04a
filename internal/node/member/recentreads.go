package member

import (
	"hash/maphash"
	"sync"
	"time"
)

// recentReads decides which entries localCache keeps: those that are read a second time and have
// not changed in between. A kept entry is registered at the Raft leader, and a write to it has to
// wait until it is dropped. So a caller that reads everything once costs writers nothing, and
// neither does an entry that changes as often as it is read.
type recentReads struct {
	seed        maphash.Seed
	mu          sync.Mutex
	current     map[uint64]struct{} // hashes of the reads in the present window of time
	previous    map[uint64]struct{} // hashes of the reads in the window before
	windowStart time.Duration       // when the present window began, by Clock.Boot
}

const (
	recentReadsWindow = time.Second // the length of a window
	recentReadsMax    = 1 << 14     // a window also ends when it has so many reads
)

func newRecentReads() recentReads { return recentReads{seed: maphash.MakeSeed()} }

// isFirstRead records a read. It reports whether the entry at path has not been read lately with
// this revision.
func (f *recentReads) isFirstRead(path string, revision uint64, at time.Duration) bool {
	key := maphash.String(f.seed, path) ^ revision*0x9E3779B97F4A7C15
	f.mu.Lock()
	defer f.mu.Unlock()
	if age := at - f.windowStart; f.current == nil || age >= recentReadsWindow || len(f.current) >= recentReadsMax {
		f.previous, f.current = f.current, make(map[uint64]struct{})
		if age >= 2*recentReadsWindow {
			f.previous = nil
		}
		f.windowStart = at
	}
	_, lately := f.current[key]
	_, before := f.previous[key]
	f.current[key] = struct{}{}
	return !lately && !before
}
