//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
	"github.com/chubbygo/chubby/internal/transport/lifeline"
)

const (
	waitTimeout = time.Minute // how long to wait for an expected event before failing
	skipped     = "not run: " // begins the output of a case that this machine cannot run
	probeCase   = "probe"     // the case that only tests whether a lab works on this machine
	port        = "8900"
)

// The names of the machines that can run members, and of those that run remote clients.
var memberMachines, clientMachines = []string{"a", "b", "c", "d", "e", "f", "g"}, []string{"x", "y"}

// lab is the router of one case, and the parent of its workers. On a failure the process exits, and
// the kernel removes the workers and the network.
type lab struct {
	dir        string
	machines   map[string]*netns.Machine
	peers      map[string]string // the address at which each member is dialled
	board      *board
	leaders    chan leader // receives a value each time that a worker begins to lead
	twoLeaders atomic.Bool // a worker still acted as leader after its successor had started

	sandboxNetwork string // see chooseSandboxNetwork
}

type leader struct {
	process *process
	since   time.Time
}

func fail(format string, args ...any) {
	fmt.Printf(format+"\n", args...)
	os.Exit(1)
}

// skip ends a case that this machine cannot run.
func skip(format string, args ...any) {
	fmt.Printf(skipped+format+"\n", args...)
	os.Exit(0)
}

func check(err error) {
	if err != nil {
		fail("%v", err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// await polls until done returns true, and fails if that takes longer than waitTimeout.
func await(what string, done func() bool) { poll(what, 10*time.Millisecond, waitTimeout, done) }

// poll is like await, with the given interval and timeout.
func poll(what string, interval, timeout time.Duration, done func() bool) {
	for end := time.Now().Add(timeout); !done(); time.Sleep(interval) {
		if time.Now().After(end) {
			fail("waited in vain for %s", what)
		}
	}
}

func runLab(name string) {
	check(netns.BecomeRouter())
	check(syscall.Mount("tmpfs", "/run", "tmpfs", 0, "")) // for the state of gVisor
	l := &lab{
		dir:      must(os.Getwd()),
		machines: make(map[string]*netns.Machine),
		peers:    make(map[string]string),
		leaders:  make(chan leader, 1024),
	}
	l.board = openBoard(filepath.Join(l.dir, "board"))
	for i, m := range slices.Concat(memberMachines[:*voters], clientMachines) {
		l.machines[m] = must(netns.NewRouted(i))
	}
	for _, m := range memberMachines[:*voters] {
		l.peers[m] = l.machines[m].Addr + ":" + port
	}
	if name == probeCase {
		l.probe()
	}
	for _, t := range trials() {
		if t.name == name {
			fmt.Println(t.run(l))
		}
	}
	if l.twoLeaders.Load() {
		fail("TWO LEADERS")
	}
}

// probe fails unless workers can start on the lab's machines, and the kernel supports lifelines:
// the signed TCP connections from which members detect a crash. The gray cases need a packet filter
// instead of lifelines.
func (l *lab) probe() {
	must(child.Output(child.Self("-h"), l.machines["a"].Enter))
	if *gray {
		dropPackets(large, randomTenth)
		return
	}
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	socket := must(lifeline.KernelSocket(must(net.Dial("tcp", listener.Addr().String()))))
	check(socket.Sign([]byte("probe")))
	check(socket.Pin())
}

// process is a worker, as the lab sees it.
type process struct {
	settings
	*child.Process
	answers chan report
}

// start starts a worker on the machine s.Machine.
func (l *lab) start(s settings) *process {
	s.Peers, s.Lab = l.peers, l.dir
	cmd := child.Self("-worker", string(must(json.Marshal(s))))
	enter := l.machines[s.Machine].Enter
	if s.Sandboxed {
		cmd, enter = l.sandboxCommand(s.Machine, cmd.Args), nil // gVisor enters the machine itself
	}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	p := &process{settings: s, answers: make(chan report, 1)}
	p.Process = must(child.Start(cmd, child.Options{
		Enter: enter,
		OnLine: func(line string) {
			var r report
			switch err := json.Unmarshal([]byte(line), &r); {
			case err != nil:
				fail("the worker on %s says: %s", s.Machine, line)
			case r.Two:
				l.twoLeaders.Store(true)
			case r.Leads != 0:
				l.leaders <- leader{p, time.Unix(0, r.Leads)}
			default:
				p.answers <- r
			}
		},
		OnExit: func(error) {
			if text := stderr.String(); cmd.ProcessState.Exited() && !strings.Contains(text, panicText) {
				fail("the worker on %s has ended by itself: %s", s.Machine, text)
			}
		},
	}))
	return p
}

func (p *process) sendOrder(order string) { must(fmt.Fprintln(p.Stdin, order)) }

func (p *process) query(order string) report {
	p.sendOrder(order)
	select {
	case r := <-p.answers:
		return r
	case <-time.After(waitTimeout):
		fail("the worker on %s does not answer %q", p.Machine, order)
		return report{}
	}
}

// signal sends a signal to a worker. If the worker has exited already, the failure says how.
func (p *process) signal(s syscall.Signal) {
	err := p.Signal(s)
	if errors.Is(err, os.ErrProcessDone) {
		<-p.Done
		fail("the worker on %s has ended too early: %v", p.Machine, p.Cmd.ProcessState)
	}
	check(err)
}

// awaitLifelines waits until a worker has both of its lifelines.
func (p *process) awaitLifelines() {
	await("the lifelines of "+p.Machine, func() bool { return len(p.query(orderStatus).Crash.Lifelines) == 2 })
}

// nextLeader waits for the next worker that begins to lead.
func (l *lab) nextLeader() leader {
	select {
	case next := <-l.leaders:
		return next
	case <-time.After(waitTimeout):
		fail("nobody leads")
		return leader{}
	}
}

// awaitProvedCrash waits until a member counts more crashed sessions than before. Unlike a time
// limit, this tells crash detection from an expired lease even on a slow machine.
func (p *process) awaitProvedCrash(before int) {
	await("the proof of the crash", func() bool { return p.query(orderStatus).Crashed > before })
}

// startMembers starts the cell. Its members do not campaign yet.
func (l *lab) startMembers() []*process {
	var members []*process
	for _, m := range memberMachines[:*voters] {
		members = append(members, l.start(settings{Machine: m}))
	}
	return members
}
