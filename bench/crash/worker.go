//go:build linux

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/chubbygo/chubby"
)

// settings are what a lab tells a worker at its start.
type settings struct {
	Machine   string
	Client    bool // the worker is a remote client instead of a member
	Sandboxed bool // the worker runs in gVisor
	Crowd     int  // the number of additional remote clients, each with a session
	Uncovered bool // the worker runs without ReleaseOnCrash
	Peers     map[string]string
	Lab       string // the lab's directory
}

// The lab sends these orders to a worker, as lines on its standard input.
const (
	orderCampaign = "campaign"
	orderPanic    = "panic"
	orderAllocate = "allocate" // allocate memory until the kernel kills the worker
	orderWrite    = "write"    // keep writing small and large values

	// The worker responds to these orders with a report.
	orderStatus   = "status"
	orderMemory   = "memory"
	orderClose    = "close"    // close the descriptors of the worker's lifelines
	orderTransfer = "transfer" // try to become the Raft leader
	orderHealth   = "health"   // run "chubby status"
)

const (
	electionPath = "/leader"
	panicText    = "as ordered"
)

// report is a line on a worker's output.
type report struct {
	Leads int64 // when the worker began to lead, in Unix nanoseconds
	Two   bool  // the worker still acted as leader after its successor had started

	Crash      chubby.CrashStatus
	RaftLeader string // the Raft leader's ID, if the worker is a member
	Ready      bool
	Waiters    int
	Crashed    int // the number of sessions that crash detection has ended
	Lifelines  int // the number of lifelines that the member watches
	Closed     int // the number of descriptors that orderClose closed
	Resident   int // resident memory in bytes

	Written, Failed int64  // the writes that have succeeded and failed since orderWrite
	Health          string // the output of "chubby status"
}

// board is memory that all processes of a lab share.
type board struct {
	generation atomic.Uint64 // the newest leader's lock generation
	alive      atomic.Int64  // when a worker that was told to allocate last ran
}

func openBoard(path string) *board {
	f := must(os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600))
	defer f.Close()
	check(f.Truncate(int64(os.Getpagesize())))
	page := must(syscall.Mmap(int(f.Fd()), 0, os.Getpagesize(), syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED))
	return (*board)(unsafe.Pointer(&page[0]))
}

func sendReport(r report) { fmt.Printf("%s\n", must(json.Marshal(r))) }

var secret = bytes.Repeat([]byte("for this lab only."), 2)

func runWorker(arg string) {
	var s settings
	check(json.Unmarshal([]byte(arg), &s))
	shared := openBoard(filepath.Join(s.Lab, "board"))
	var node *chubby.Node
	var client *chubby.Client
	if s.Client {
		client = dial(s)
	} else {
		node = must(chubby.Open(chubby.Options{
			ID:             s.Machine,
			Dir:            filepath.Join(s.Lab, s.Machine),
			Listen:         ":" + port,
			Advertise:      s.Peers[s.Machine],
			Peers:          s.Peers,
			Secret:         secret,
			ReleaseOnCrash: !s.Uncovered,
		}))
		client = node.Client
	}
	for range s.Crowd {
		must(dial(s).Session(context.Background()))
	}
	var load writeLoad
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		var r report
		switch orders.Text() {
		case orderCampaign:
			go campaign(client, shared)
			continue
		case orderWrite:
			go load.run(client, "/"+s.Machine)
			continue
		case orderHealth:
			r.Health = runStatusCommand(s)
		case orderPanic:
			panic(panicText)
		case orderAllocate:
			allocate(shared)
		case orderMemory:
			r.Resident = residentBytes()
		case orderTransfer:
			ctx, cancel := context.WithTimeout(context.Background(), waitTimeout/10)
			_ = client.TransferLeadership(ctx, s.Machine) // the lab reads the result from the report, and retries
			cancel()
		case orderClose:
			r.Closed = closeMappedSockets()
			// chubby cannot write the new session to the closed descriptors, so it notices the
			// loss.
			must(client.NewSession(context.Background(), chubby.SessionOptions{}))
		}
		r.Crash = client.CrashStatus()
		r.Written, r.Failed = load.written.Load(), load.failed.Load()
		if node != nil {
			s := node.Status()
			r.RaftLeader, r.Ready, r.Waiters = s.LeaderID, s.Ready, s.Waiters
			r.Crashed, r.Lifelines = s.Crashed, s.Lifelines
		}
		sendReport(r)
	}
}

func dial(s settings) *chubby.Client {
	o := chubby.DialOptions{Secret: secret, ReleaseOnCrash: !s.Uncovered}
	for _, addr := range s.Peers {
		o.Addrs = append(o.Addrs, addr)
	}
	return must(chubby.Dial(context.Background(), o))
}

// campaign leads whenever it is elected, and checks each millisecond whether a successor has begun.
func campaign(client *chubby.Client, shared *board) {
	lead := func(ctx context.Context, l *chubby.Leadership) error {
		own := l.Sequencer().Generation
		shared.generation.Store(own)
		sendReport(report{Leads: time.Now().UnixNano()})
		for {
			// Load before checking ctx, because a successor is allowed to start right after that
			// check.
			newest := shared.generation.Load()
			if ctx.Err() != nil {
				return nil
			}
			if newest > own {
				sendReport(report{Two: true})
				<-ctx.Done()
			}
			time.Sleep(time.Millisecond)
		}
	}
	check(client.RunLeader(context.Background(), electionPath, nil, lead))
}

func allocate(shared *board) {
	var kept [][]byte
	for len(kept) < 4096 {
		shared.alive.Store(time.Now().UnixNano())
		kept = append(kept, bytes.Repeat([]byte{1}, 64<<10))
	}
	fail("%d pieces of memory, and no OOM kill", len(kept))
}

// closeMappedSockets closes the descriptors of the process's lifelines, as the finalizer of a stale
// os.File would. It reuses their numbers for /dev/null at once. Otherwise chubby, when it closes
// them again, could hit a descriptor that the worker has opened meanwhile.
func closeMappedSockets() (closed int) {
	null := must(os.Open(os.DevNull))
	defer null.Close()
	mapped := string(must(os.ReadFile("/proc/self/maps")))
	for _, e := range must(os.ReadDir("/proc/self/fd")) {
		target, _ := os.Readlink("/proc/self/fd/" + e.Name())
		if strings.HasPrefix(target, "socket:") && strings.Contains(mapped, target) {
			check(syscall.Dup3(int(null.Fd()), must(strconv.Atoi(e.Name())), syscall.O_CLOEXEC))
			closed++
		}
	}
	return closed
}

// residentBytes returns the resident memory of the process after garbage collection.
func residentBytes() int {
	for range 4 { // each collection halves stacks that are too large
		runtime.GC()
	}
	debug.FreeOSMemory()
	pages := strings.Fields(string(must(os.ReadFile("/proc/self/statm"))))[1]
	return must(strconv.Atoi(pages)) * os.Getpagesize()
}
