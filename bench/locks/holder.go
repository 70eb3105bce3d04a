//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	sampleInterval = 10 * time.Millisecond  // how often A asks its client whether it holds the lock
	retryPause     = 100 * time.Millisecond // the pause after a failed attempt to lock or to renew
	samplesFile    = "holder.samples"       // A's samples in the run's folder, one on each line
)

// The events that A and B print for the run.
const (
	eventGranted = "granted"
	eventLost    = "lost"
	eventLeads   = "leads" // in place of a token: the number of voters on the Raft leader, or 0 elsewhere
)

// belief is what a client library tells its program about a lock.
type belief string

const (
	held    belief = "held"
	inDoubt belief = "doubt" // the program must not work now, but the lock may turn out to be held
	lost    belief = "lost"  // the lock is lost permanently
)

// grant is a lock that this process has acquired.
type grant struct {
	token   uint64        // the fencing token, or 0 if the system has none
	belief  func() belief // returns the client's belief without asking a server
	release func()        // unlocks, and closes the client
}

// now reads CLOCK_MONOTONIC, which all processes of the machine share.
func now() time.Duration {
	var t unix.Timespec
	check(unix.ClockGettime(unix.CLOCK_MONOTONIC, &t))
	return time.Duration(t.Nano())
}

// printEvent reports an event to the run, which reads this process's standard output.
func printEvent(name string, token uint64) { fmt.Println(int64(now()), name, token) }

// acquire waits for the lock. After each error it tries again with a new client.
func acquire(j job) grant {
	separateSharedMemory(j)
	for {
		g, err := systemNamed(j.System).lock(context.Background(), j)
		if err == nil {
			printEvent(eventGranted, g.token)
			return g
		}
		log.Print(err)
		time.Sleep(retryPause)
	}
}

// separateSharedMemory gives this process the /dev/shm of its machine. In a common /dev/shm, B would find
// chubby's proof that A has exited, even after A's machine has lost its power.
func separateSharedMemory(j job) {
	dir := filepath.Join("/dev/shm", j.Host)
	check(os.MkdirAll(dir, 0o755))
	check(syscall.Mount(dir, "/dev/shm", "", syscall.MS_BIND, ""))
}

// runHolder is process A. It acquires the lock, and records its client's belief until the lock is
// lost or SIGTERM arrives.
func runHolder(j job) {
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	busy := make(chan os.Signal, 1)
	signal.Notify(busy, busySignal)
	samples := must(os.Create(filepath.Join(j.Dir, samplesFile)))
	g := acquire(j)
	defer g.release()
	ticks := time.Tick(sampleInterval)
	for {
		// The clock is read first. Otherwise a pause between the two lines would give an old belief
		// a late time, and so invent an overlap with B.
		at := now()
		current := g.belief()
		must(fmt.Fprintln(samples, int64(at), current))
		if current == lost {
			printEvent(eventLost, 0)
			return
		}
		select {
		case <-ticks:
		case <-busy:
			occupyProcessor()
		case <-terminated:
			return
		}
	}
}

// On busySignal, A starts busyGoroutines goroutines that compete for one processor.
const (
	busySignal     = syscall.SIGUSR1
	busyGoroutines = 100
)

// occupyProcessor starts goroutines that block Go's scheduler until they are preempted, as
// CPU-bound work would. They sleep in a raw system call instead of computing, because other runs
// share the machine's cores.
func occupyProcessor() {
	runtime.GOMAXPROCS(1)
	for range busyGoroutines {
		go func() {
			for {
				sleepOnProcessor()
			}
		}()
	}
}

// sleepOnProcessor is not inlined, so that its call is a point at which Go can preempt.
//
//go:noinline
func sleepOnProcessor() {
	t := syscall.NsecToTimespec(int64(50 * time.Millisecond))
	_, _, _ = syscall.RawSyscall(syscall.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&t)), 0, 0)
}

// runWaiter is process B. It waits for the lock, and keeps it until the run ends.
func runWaiter(j job) {
	acquire(j)
	time.Sleep(time.Hour)
}
