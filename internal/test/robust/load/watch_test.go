package main

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Ten thousand watch a file, and one in a hundred of them does not come back from its first event until the node has
// forgotten what followed. Nobody else notices; those are told that they lagged, with the revision to go on from.
func TestSlowWatchers(t *testing.T) {
	const (
		watchers = 10_000
		changes  = 10
		rest     = 70 // of other files, and of the greatest size: more than a node remembers
	)
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		cell.Delay(time.Millisecond, time.Millisecond)
		n := cell.Node(0)
		set := func(path string, data []byte) time.Duration {
			start := time.Now()
			if _, err := n.Set(t.Context(), path, data); err != nil {
				t.Fatal(err)
			}
			return time.Since(start)
		}
		cell.Leader()
		set("/hot", nil)
		alone := set("/hot", nil)
		before := heapInUse()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var wg sync.WaitGroup
		var gaps, lagged, wrong atomic.Int64
		wake := make(chan struct{})
		for i := range watchers {
			slow := i%100 == 0
			events := n.Watch(ctx, "/hot", chubby.WatchOptions{})
			wg.Go(func() {
				seen := 0
				for e, err := range events {
					switch {
					case slow && errors.Is(err, chubby.ErrLagged):
						lagged.Add(1)
					case err != nil:
						wrong.Add(1)
					case e.Kind == chubby.EventModified:
						seen++
					}
					if err != nil || seen == changes {
						break
					}
					if slow {
						<-wake
					}
				}
				if !slow && seen != changes {
					gaps.Add(1)
				}
			})
		}
		synctest.Wait()
		each := (heapInUse() - before) / watchers
		t.Logf("%d bytes for each of %d watchers, with the goroutine that loops", each, watchers)
		if each > 8<<10 {
			t.Errorf("a watcher takes %d bytes", each)
		}
		var longest time.Duration
		for i := range changes {
			longest = max(longest, set("/hot", []byte(strconv.Itoa(i))))
		}
		for range rest {
			set("/cold", make([]byte, 250<<10))
		}
		t.Logf("a write takes %v alone, and at most %v with the watchers", alone, longest)
		if longest > alone+alone/10 {
			t.Errorf("a write took %v, and %v without watchers", longest, alone)
		}
		close(wake)
		wg.Wait()
		if gaps.Load() != 0 || wrong.Load() != 0 || lagged.Load() != watchers/100 {
			t.Errorf("%d watchers missed something, %d got a wrong error, %d of %d slow ones were told that they lagged",
				gaps.Load(), wrong.Load(), lagged.Load(), watchers/100)
		}
	})
}

func heapInUse() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc + m.StackInuse
}
