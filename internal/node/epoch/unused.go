package epoch

import (
	"slices"
	"sync"
)

// Unused returns the epoch for a node that bootstraps alone: the first from now on that it has not
// returned before. Such a cell can begin and end within a millisecond, and in virtual time it usually
// does. With the same epoch, the next cell would repeat its fencing tokens.
//
// Waiting for the clock instead would hang a test in virtual time, if another goroutine waits for a
// mutex meanwhile. Remembering only the largest result would not do either, because the tests of one
// process have different clocks.
func Unused(now uint64) uint64 {
	used.Lock()
	defer used.Unlock()
	next := span{now, now}
	for {
		i := slices.IndexFunc(used.spans, func(s span) bool { return s.first <= next.last && next.last <= s.last })
		if i < 0 {
			break
		}
		next = span{min(next.first, used.spans[i].first), used.spans[i].last + 1}
		used.spans = slices.Delete(used.spans, i, i+1)
	}
	if len(used.spans) == maxSpans {
		used.spans = slices.Delete(used.spans, 0, 1)
	}
	used.spans = append(used.spans, next)
	return next.last
}

// span is a run of consecutive epochs.
type span struct{ first, last uint64 }

// maxSpans bounds the memory of Unused. A span is forgotten when so many other cells have begun since
// its last use, each at a time of its own. By then the span's clock has long moved on.
const maxSpans = 1024

// used has the results of Unused, the most recent last. It belongs to the process, because nothing
// else outlasts a node without a disk.
var used struct {
	sync.Mutex
	spans []span
}
