package steady

import (
	"flag"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

var heapCalls = flag.Int("calls", 0, "compare the heap before and after this many calls of each row")

// The memory of the members and clients does not grow with the number of calls.
func TestHeapStaysBounded(t *testing.T) {
	if *heapCalls == 0 {
		t.Skip("takes minutes: set -calls, for example to 2000")
	}
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			switch r.name {
			case "DialClose":
				t.Skip("chubbytest keeps every client until the test ends")
			case "ListLong", "GetTreeLong", "BackupFails":
				t.Skip("thousands of long responses take too long")
			}
			synctest.Test(t, func(t *testing.T) { newHeapPlay(t, r).checkHeap(*heapCalls) })
		})
	}
}

// newHeapPlay prepares a play with a high rate, and with a log that measureHeap can overwrite.
func newHeapPlay(t *testing.T, r row) *play {
	s := defaultSetting().fitTo(t, r)
	s.Rate, s.Lease = 200, defaultLease
	return newPlay(t, r, s, func(o *chubby.Options) { o.MaxLogBytes = 4 << 20 })
}

// checkHeap checks that the heap hardly grows during the given number of calls.
func (p *play) checkHeap(calls int) {
	const warmUp = 1000 // calls, which fill the bounded tables
	p.repeatCall(func() bool { return p.calls < warmUp })
	objectsBefore, bytesBefore := p.measureHeap()
	p.repeatCall(func() bool { return p.calls < warmUp+calls })
	objects, bytes := p.measureHeap()
	if grown, limit := objects-objectsBefore, 300+calls/10; grown > limit {
		p.fail("heap objects", "%d more, want at most %d", grown, limit)
	}
	if grown, limit := bytes-bytesBefore, 100_000+8*calls; grown > limit {
		p.fail("heap bytes", "%d more, want at most %d", grown, limit)
	}
}

// measureHeap returns the live heap, after large writes have pushed the load out of the log and the
// history of events.
func (p *play) measureHeap() (objects, bytes int) {
	must(p.other.Set(p.ctx, "/load/0", nil))
	if err := p.other.DeleteTree(p.ctx, "/load"); err != nil {
		p.t.Fatal(err)
	}
	for range 80 {
		must(p.other.Set(p.ctx, "/flush", zeros[:250<<10]))
	}
	time.Sleep(30 * time.Second) // for the load's timers to expire
	runtime.GC()
	runtime.GC() // The second collection empties the pools.
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	for _, class := range stats.BySize { // This leaves out the large buffers, whose number varies.
		bytes += int(class.Size) * int(class.Mallocs-class.Frees)
	}
	return int(stats.HeapObjects), bytes
}
