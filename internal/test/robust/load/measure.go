package main

import (
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// times is a histogram of durations with buckets that are 5 % wide, so its size is constant. The
// zero value is empty.
type times struct {
	Count   int
	Most    time.Duration
	Buckets [512]int // by the logarithm of the microseconds; the first is for less than one
}

const bucketWidth = 1.05

func (t *times) add(d time.Duration) {
	i := 0
	if us := float64(d) / float64(time.Microsecond); us >= 1 {
		i = min(1+int(math.Log(us)/math.Log(bucketWidth)), len(t.Buckets)-1)
	}
	t.Buckets[i]++
	t.Count++
	t.Most = max(t.Most, d)
}

func (t *times) merge(o *times) {
	for i, n := range o.Buckets {
		t.Buckets[i] += n
	}
	t.Count += o.Count
	t.Most = max(t.Most, o.Most)
}

// at returns quantile q, overestimated by at most 5 %, or 0 if the histogram is empty.
func (t *times) at(q float64) time.Duration {
	left := int(math.Ceil(q * float64(t.Count)))
	for i, n := range t.Buckets {
		if left -= n; left <= 0 && t.Count > 0 {
			return min(time.Duration(math.Pow(bucketWidth, float64(i))*float64(time.Microsecond)), t.Most).Round(time.Microsecond)
		}
	}
	return t.Most
}

// heapWatch samples the heap and stack memory of this process.
type heapWatch struct {
	over chan struct{}
	most atomic.Uint64
	wg   sync.WaitGroup
}

func watchHeap() *heapWatch {
	h := &heapWatch{over: make(chan struct{})}
	look := func() {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		h.most.Store(max(h.most.Load(), m.HeapInuse+m.StackInuse))
	}
	look()
	h.wg.Go(func() {
		t := time.NewTicker(100 * time.Millisecond)
		defer t.Stop()
		for {
			select {
			case <-t.C:
				look()
			case <-h.over:
				return
			}
		}
	})
	return h
}

func (h *heapWatch) take() uint64 { return h.most.Load() }

func (h *heapWatch) stop() uint64 {
	close(h.over)
	h.wg.Wait()
	return h.most.Load()
}
