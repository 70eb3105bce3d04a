//go:build unix

package supervisor

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Program is the holder's end. Its methods are for one goroutine.
type Program struct {
	cmd    *exec.Cmd
	mark   string // a variable in the environment of guard and program, and of nobody else
	orders *os.File
	done   chan struct{}
	wg     sync.WaitGroup

	mu struct {
		sync.Mutex
		program int // what kill(2) calls it: its group, as a negative number, or itself if it shares ours; 0 = not known yet
	}
	err error // set before done is closed
}

// Start runs the program, which may run for the time given if nothing more is said. An error means that it was not started.
func Start(o Options, allowed time.Duration) (*Program, error) {
	until := bootTime() + allowed
	in, orders, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer in.Close()
	report, out, err := os.Pipe()
	if err != nil {
		orders.Close()
		return nil, err
	}
	defer out.Close()
	program, words, err := os.Pipe()
	if err != nil {
		orders.Close()
		report.Close()
		return nil, err
	}
	defer program.Close()
	place := ownGroup
	if o.Terminal {
		place = strconv.Itoa(unix.Getpgrp())
	}
	args := []string{fromPipe, strconv.Itoa(int(bequeath(program))), strconv.Itoa(int(bequeath(in))), strconv.Itoa(int(bequeath(out))), o.KillAfter.String(), place}
	if o.Leave {
		args = append(args, leaving)
	}
	l := &Program{orders: orders, done: make(chan struct{})}
	l.cmd = exec.Command(o.Guard[0], append(o.Guard[1:len(o.Guard):len(o.Guard)], args...)...)
	l.cmd.Args[0] = filepath.Base(o.Guard[0]) // its folder may be the program's, too
	self(l.cmd)
	l.mark = fmt.Sprintf("GUARD_MARK=%d.%d", os.Getpid(), until)
	l.cmd.Env, l.cmd.Stdin, l.cmd.Stdout, l.cmd.Stderr = o.Env, o.Stdin, o.Stdout, o.Stderr
	l.cmd.Env = append(l.cmd.Environ(), l.mark)
	l.cmd.WaitDelay = time.Second                           // for outputs that are no files, and that a daemon of the program keeps open
	l.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // what is typed at a terminal, or sent to our group, is not for the guard
	l.allow(until)
	if err := l.cmd.Start(); err != nil {
		orders.Close()
		report.Close()
		words.Close()
		return nil, err
	}
	l.wg.Go(func() {
		defer words.Close()
		_ = writeProgram(words, o.Program) // what the guard does not get it says itself
	})
	l.wg.Go(func() {
		defer close(l.done)
		l.read(report)
		l.err = l.cmd.Wait()
		words.Close() // a guard that was killed has not read it
		if s, ok := l.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && s.Signaled() {
			l.killProgram()    // at once: its number is not given to others so soon
			killMarked(l.mark) // it may have begun just before, and be in no report yet
		}
	})
	return l, nil
}

// bequeath lets the next child have a file under the number that it has here. ExtraFiles would put it in the place of one that
// the program is to inherit from whoever called us.
func bequeath(f *os.File) (number uintptr) {
	c, err := f.SyscallConn()
	if err == nil {
		err = c.Control(func(fd uintptr) {
			number = fd
			unix.FcntlInt(fd, unix.F_SETFD, 0)
		})
	}
	if err != nil {
		panic(err) // a pipe that was opened just now
	}
	return number
}

// read takes the guard's report, which ends with the guard.
func (l *Program) read(report *os.File) {
	defer report.Close()
	for s := bufio.NewScanner(report); s.Scan(); {
		if text, ok := strings.CutPrefix(s.Text(), "program "); ok {
			l.mu.Lock()
			l.mu.program, _ = strconv.Atoi(text)
			l.mu.Unlock()
		}
	}
}

// Allow tells that the program may run for so long from now, if nothing more is said.
func (l *Program) Allow(d time.Duration) { l.allow(bootTime() + d) }

func (l *Program) allow(until time.Duration) { l.order("until %d", until) }

// Stop has the program ended: SIGTERM now, SIGKILL after KillAfter.
func (l *Program) Stop() { l.order("stop") }

// Signal passes a signal on to the program.
func (l *Program) Signal(s syscall.Signal) { l.order("signal %d", int(s)) }

// order writes without waiting, and an order is written whole or not at all: the pipe is full only if the guard stands still, and then
// it is ended by Kill. A deadline would do worse: who gets no processor before it has passed writes nothing, however empty the pipe.
func (l *Program) order(format string, args ...any) {
	line := fmt.Appendf(nil, format+"\n", args...)
	c, err := l.orders.SyscallConn()
	if err != nil {
		return // it is closed: nobody is left to tell
	}
	_ = c.Write(func(fd uintptr) bool {
		for {
			if _, err := unix.Write(int(fd), line); err != unix.EINTR {
				return true
			}
		}
	})
}

// Kill ends guard and program at once. It is for a guard that does not do what it should.
func (l *Program) Kill() {
	select {
	case <-l.done: // the numbers may be others' by now
	default:
		l.killProgram()
		l.cmd.Process.Kill()
	}
}

func (l *Program) killProgram() {
	l.mu.Lock()
	program := l.mu.program
	l.mu.Unlock()
	if program != 0 {
		unix.Kill(program, unix.SIGKILL)
	}
}

// Done is closed when the program, and what it has started, has ended.
func (l *Program) Done() <-chan struct{} { return l.done }

// Wait waits for that, and gives the program's exit code. After an error there is none.
func (l *Program) Wait() (code int, err error) {
	l.wg.Wait()
	l.orders.Close()
	var exit *exec.ExitError
	if l.err != nil && !errors.As(l.err, &exit) && !errors.Is(l.err, exec.ErrWaitDelay) {
		return codeFailed, l.err
	}
	status := l.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return codeFailed, fmt.Errorf("the program's guard ended by %v, and the program with it", status.Signal())
	}
	return status.ExitStatus(), nil
}
