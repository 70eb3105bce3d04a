package trees

import (
	"iter"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/chubbygo/chubby"
)

// countedFiles is how many files countYields visits. A loop that yields at one file in 64 yields
// about 500 times.
const countedFiles = 32_000

// Up to four loops over a Tree keep their processor, and more loops let other goroutines run.
func TestOnlyCrowdOfLoopsYields(t *testing.T) {
	var tree chubby.Tree
	inCell(t, false, func(e *env) {
		e.fill(100, 0)
		tree = e.get("/t")
	})
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	// The last case shows that loops which were left early no longer count.
	for _, loops := range []int{1, 4, 5, 100, 4} {
		stop := suspendLoops(tree, loops-1)
		// The runtime preempts a loop too, which only adds to the count.
		yields := countYields(tree)
		for try := 0; loops <= 4 && yields > 50 && try < 10; try++ {
			yields = countYields(tree)
		}
		stop()
		if loops <= 4 && yields > 50 || loops > 4 && yields < 250 {
			t.Errorf("one of %d loops yielded %d times in %d files", loops, yields, countedFiles)
		}
	}
}

// Loops that are shorter than a time slice yield now and then, so that a crowd of them is noticed.
func TestShortLoopsYieldNowAndThen(t *testing.T) {
	var tree chubby.Tree
	inCell(t, false, func(e *env) {
		e.fill(100, 0)
		tree = e.get("/t")
	})
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const rounds = 50 // each has one yield on average
	yields := 0
	for range rounds {
		yields += countYields(tree)
	}
	if yields < rounds/3 {
		t.Errorf("got %d yields in %d files, want about %d", yields, rounds*countedFiles, rounds)
	}
}

// suspendLoops starts loops over tree, which stay at their first file until stop is called.
func suspendLoops(tree chubby.Tree, loops int) (stop func()) {
	var stops []func()
	for range loops {
		next, stop := iter.Pull(tree.All())
		next()
		stops = append(stops, stop)
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}

// countYields loops over tree, and counts how often another goroutine ran between two files. The
// process must have one processor.
func countYields(tree chubby.Tree) (yields int) {
	var otherRan atomic.Bool
	defer keepRunning(1, func() {
		otherRan.Store(true)
		runtime.Gosched()
	})()
	for range countedFiles / tree.Len() {
		for range tree.All() {
			if otherRan.Swap(false) {
				yields++
			}
		}
	}
	return yields
}

// keepRunning starts goroutines that call f again and again, until stop is called. It returns once
// each goroutine has finished its first call.
func keepRunning(goroutines int, f func()) (stop func()) {
	var stopped atomic.Bool
	var started, running sync.WaitGroup
	started.Add(goroutines)
	for range goroutines {
		running.Go(func() {
			f()
			started.Done()
			for !stopped.Load() {
				f()
			}
		})
	}
	started.Wait()
	return func() {
		stopped.Store(true)
		running.Wait()
	}
}
