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
	Client    bool // a dialled client, and no member
	Sandboxed bool // in gVisor
	Crowd     int  // so many dialled clients more, each with a session
	Uncovered bool // without ReleaseOnCrash
	Peers     map[string]string
	Lab       string // its directory
}

// Orders are lines on a worker's input.
const (
	orderCampaign = "campaign"
	orderPanic    = "panic"
	orderAllocate = "allocate" // until the kernel kills it

	// These are answered with a report.
	orderStatus = "status"
	orderMemory = "memory"
	orderClose  = "close" // the descriptors of its lifelines
)

const (
	electionPath = "/leader"
	panicText    = "as ordered"
)

// report is a line on a worker's output.
type report struct {
	Leads int64 // it began to lead then
	Two   bool  // it believed to lead after a successor had begun

	Crash      chubby.CrashStatus
	CellLeader string // as a member knows it
	Ready      bool
	Waiters    int
	Crashed    int // sessions
	Lifelines  int // of others
	Closed     int // descriptors
	Resident   int // bytes
}

// board is memory that all processes of a lab share.
type board struct {
	generation atomic.Uint64 // of the newest leader
	alive      atomic.Int64  // when a worker that was told to allocate last ran
}

func openBoard(path string) *board {
	f := must(os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600))
	defer f.Close()
	check(f.Truncate(int64(os.Getpagesize())))
	page := must(syscall.Mmap(int(f.Fd()), 0, os.Getpagesize(), syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED))
	return (*board)(unsafe.Pointer(&page[0]))
}

func send(r report) { fmt.Printf("%s\n", must(json.Marshal(r))) }

var secret = bytes.Repeat([]byte("for this lab only "), 2)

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
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		var r report
		switch orders.Text() {
		case orderCampaign:
			go campaign(client, shared)
			continue
		case orderPanic:
			panic(panicText)
		case orderAllocate:
			allocate(shared)
		case orderMemory:
			r.Resident = residentBytes()
		case orderClose:
			r.Closed = closeMappedSockets()
			must(client.NewSession(context.Background(), chubby.SessionOptions{})) // naming it fails, so chubby ends the lifelines
		}
		r.Crash = client.CrashStatus()
		if node != nil {
			s := node.Status()
			r.CellLeader, r.Ready, r.Waiters, r.Crashed, r.Lifelines = s.LeaderID, s.Ready, s.Waiters, s.Crashed, s.Lifelines
		}
		send(r)
	}
}

func dial(s settings) *chubby.Client {
	o := chubby.DialOptions{Secret: secret, ReleaseOnCrash: !s.Uncovered}
	for _, addr := range s.Peers {
		o.Addrs = append(o.Addrs, addr)
	}
	return must(chubby.Dial(context.Background(), o))
}

// campaign leads whenever it is elected, and looks each millisecond whether a successor has begun.
func campaign(client *chubby.Client, shared *board) {
	check(client.RunLeader(context.Background(), electionPath, nil, func(ctx context.Context, l *chubby.Leadership) error {
		own := l.Sequencer().Generation
		shared.generation.Store(own)
		send(report{Leads: time.Now().UnixNano()})
		for {
			newest := shared.generation.Load() // first: a successor that begins after the look at ctx is no fault
			if ctx.Err() != nil {
				return nil
			}
			if newest > own {
				send(report{Two: true})
				<-ctx.Done()
			}
			time.Sleep(time.Millisecond)
		}
	}))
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
// os.File would.
func closeMappedSockets() (closed int) {
	mapped := string(must(os.ReadFile("/proc/self/maps")))
	for _, e := range must(os.ReadDir("/proc/self/fd")) {
		target, _ := os.Readlink("/proc/self/fd/" + e.Name())
		if strings.HasPrefix(target, "socket:") && strings.Contains(mapped, target) {
			check(syscall.Close(must(strconv.Atoi(e.Name()))))
			closed++
		}
	}
	return closed
}

// residentBytes is the memory of the process without its garbage.
func residentBytes() int {
	for range 4 { // each collection halves stacks that are too large
		runtime.GC()
	}
	debug.FreeOSMemory()
	pages := strings.Fields(string(must(os.ReadFile("/proc/self/statm"))))[1]
	return must(strconv.Atoi(pages)) * os.Getpagesize()
}
