// Package check has a synctest bubble for each source of nondeterminism that replay must control.
package check

import (
	crand "crypto/rand"
	"fmt"
	"hash/crc32"
	"hash/maphash"
	"iter"
	oldrand "math/rand"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var (
	garbage atomic.Pointer[[]byte]
	pid     = os.Getpid() // the real process ID, which replay hides inside a bubble
)

// disturb allocates and computes an amount that depends on the process ID, so that timing and heap
// layout differ between processes.
func disturb() {
	for range pid%7 + 1 {
		b := make([]byte, 1<<20+pid%4096)
		garbage.Store(&b)
		crc32.ChecksumIEEE(b)
	}
}

var cases = map[string]func(t *testing.T, note func(...any)){
	"select": func(_ *testing.T, note func(...any)) {
		closed := make(chan int)
		close(closed)
		select {
		case <-closed:
			note("first")
		case <-closed:
			note("second")
		}
	},
	"timers": func(_ *testing.T, note func(...any)) { time.Sleep(time.Second) },
	"random": func(_ *testing.T, note func(...any)) {
		note(rand.Uint64(), oldrand.Uint64(), crand.Text(), maphash.String(maphash.MakeSeed(), "a"))
	},
	"maps": func(t *testing.T, note func(...any)) {
		names, pointers, boxes, shared := map[string]int{}, map[*int]int{}, map[any]int{}, new(sync.Map)
		for i := range 2000 {
			if i%500 == 0 {
				disturb()
			}
			names[fmt.Sprint(i)], pointers[&i], boxes[&i] = i, i, i
			shared.Store(fmt.Sprint(i), i)
		}
		var order []int
		for _, i := range names {
			order = append(order, i)
		}
		for p, i := range pointers {
			order = append(order, i)
			delete(pointers, p)
		}
		for _, i := range boxes {
			order = append(order, i)
		}
		for _, i := range shared.Range {
			order = append(order, i.(int))
		}
		if len(order) != 8000 || len(pointers) != 0 {
			t.Errorf("%d keys were visited and %d are left, want 8000 and 0", len(order), len(pointers))
		}
		note(order)
	},
	"process": func(_ *testing.T, note func(...any)) {
		note(os.Getpid())
		note(os.Hostname())
	},
	"pool": func(_ *testing.T, note func(...any)) {
		var p sync.Pool
		p.Put(1)
		for range 20 {
			disturb()
		}
		note(p.Get())
	},
	"files": func(t *testing.T, note func(...any)) {
		f, err := os.Create(filepath.Join(t.TempDir(), "file"))
		if err != nil {
			t.Error(err)
			return
		}
		defer f.Close()
		note(f.WriteString("a"))
		note(f.Sync())
	},
	"threads": func(_ *testing.T, note func(...any)) {
		next, stop := iter.Pull(slices.Values([]int{1, 2}))
		note(next())
		stop()
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		runtime.Gosched()
	},
}

// Code that uses goroutines, timers and random numbers behaves identically each time the project's
// deterministic test runner, replay, runs it with the same seed.
func TestCases(t *testing.T) {
	// Each case logs a hash of nondeterministic events, such as goroutine switches. The replay tool
	// compares the hashes of two runs.
	for name, f := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var mu sync.Mutex
			seen := crc32.NewIEEE()
			synctest.Test(t, func(t *testing.T) {
				var all sync.WaitGroup
				for i := range 8 {
					all.Go(func() {
						note := func(what ...any) {
							mu.Lock()
							defer mu.Unlock()
							disturb()
							fmt.Fprint(seen, i, what)
						}
						f(t, note)
						note("done")
					})
				}
				all.Wait()
			})
			t.Logf("replay: %s noted, trace %08x", name, seen.Sum32()) // -twice compares such lines
		})
	}
}

var sharedValue = sync.OnceValue(crand.Text)

// Each bubble uses a random value that only the first bubble of the process computes.
func TestSharedValue(t *testing.T) {
	for _, name := range []string{"first", "second"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				t.Logf("%s has drawn %s and %d", name, sharedValue(), rand.Uint64())
			})
		})
	}
}

// This test is flaky on purpose: it serves as sample input for the project's tool that reproduces
// flaky failures.
func TestLostUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var all sync.WaitGroup
		// On one processor, an update is lost only if replay switches goroutines between the read and
		// the write.
		sum := 0
		for range 4 {
			all.Go(func() {
				mu.Lock()
				old := sum
				mu.Unlock()
				mu.Lock()
				sum = old + 1
				mu.Unlock()
			})
		}
		all.Wait()
		if sum != 4 {
			t.Errorf("the sum is %d", sum)
		}
	})
}
