//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
)

// process is a program that a run has started, with all its children.
type process struct {
	*child.Process

	mu     sync.Mutex
	events map[string]*event // the events that the process has printed, by name
}

// event is a line of printEvent.
type event struct {
	at    time.Duration
	token uint64
}

// startProcess starts a program on a machine, and appends its output to the file at logPath.
func startProcess(m *netns.Machine, args []string, logPath string) *process {
	logFile := must(os.OpenFile(logPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644))
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stderr = logFile
	// In a PID namespace of its own, the children of the process exit with it. The mount
	// namespace is for separateSharedMemory.
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}
	p := &process{events: make(map[string]*event)}
	p.Process = must(child.Start(cmd, child.Options{
		Enter: m.Enter,
		OnLine: func(line string) {
			fmt.Fprintln(logFile, line)
			p.recordEvent(line)
		},
		OnExit: func(error) { logFile.Close() },
	}))
	return p
}

// recordEvent remembers a line of output if it is an event.
func (p *process) recordEvent(line string) {
	var e event
	var name string
	if _, err := fmt.Sscan(line, &e.at, &name, &e.token); err != nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.events[name] = &e
}

// event returns the event with this name, or nil if the process has not printed it. A nil process
// has not started yet.
func (p *process) event(name string) *event {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.events[name]
}

func (p *process) wasGranted() bool { return p.event(eventGranted) != nil }

// isDone reports whether the process has exited or has lost its lock.
func (p *process) isDone() bool {
	select {
	case <-p.Done:
		return true
	default:
		return p.event(eventLost) != nil
	}
}

func (p *process) signal(s syscall.Signal) { check(p.Signal(s)) }

// stop sends a signal, and waits until the process has exited.
func (p *process) stop(s syscall.Signal) { stopTogether(s, p) }

// stopTogether sends a signal to all the processes, and then waits until they have exited.
func stopTogether(s syscall.Signal, processes ...*process) {
	for _, p := range processes {
		p.signal(s)
	}
	for _, p := range processes {
		<-p.Done
	}
}
