package supervisor

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// Program is the holder's handle for a supervised program. Its methods are not safe for concurrent
// use.
type Program struct {
	cmd   *exec.Cmd
	job   windows.Handle
	timer *time.Timer
	done  chan struct{}
	wg    sync.WaitGroup

	// These fields are set before done is closed.
	err     error // the result of waiting for the program
	expired bool  // the timer fired before the program exited
}

// Start runs the program, which is stopped after allowed unless Allow extends that time. An error
// means that the program was not started.
func Start(o Options, allowed time.Duration) (*Program, error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return nil, err
	}
	// This process has the job's only handle. However it exits, the kernel then kills the whole
	// job.
	info := windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION{}
	info.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
	_, err = windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation,
		uintptr(unsafe.Pointer(&info)), uint32(unsafe.Sizeof(info)))
	if err != nil {
		windows.CloseHandle(job)
		return nil, err
	}
	l := &Program{job: job, done: make(chan struct{})}
	l.cmd = exec.Command(o.Program[0], o.Program[1:]...)
	l.cmd.Env, l.cmd.Stdin, l.cmd.Stdout, l.cmd.Stderr = o.Env, o.Stdin, o.Stdout, o.Stderr
	if err := l.cmd.Start(); err != nil {
		windows.CloseHandle(job)
		return nil, err
	}
	const access = windows.PROCESS_SET_QUOTA | windows.PROCESS_TERMINATE
	process, err := windows.OpenProcess(access, false, uint32(l.cmd.Process.Pid))
	if err == nil {
		err = windows.AssignProcessToJobObject(job, process)
		windows.CloseHandle(process)
	}
	if err != nil {
		l.cmd.Process.Kill()
		l.cmd.Wait()
		windows.CloseHandle(job)
		return nil, err
	}
	var fired atomic.Bool // the timer itself cannot tell, because Allow rearms it
	l.timer = time.AfterFunc(allowed, func() {
		fired.Store(true)
		l.Kill()
	})
	l.wg.Go(func() {
		defer close(l.done)
		l.err = l.cmd.Wait()
		l.expired = fired.Load()
	})
	return l, nil
}

// Allow lets the program run for d from now. The program is stopped then, unless Allow is called
// again.
func (l *Program) Allow(d time.Duration) { l.timer.Reset(d) }

// Stop kills the program at once, because Windows has no SIGTERM.
func (l *Program) Stop() { l.Kill() }

// Signal kills the program if s is SIGTERM. Signals from the console reach the program directly.
func (l *Program) Signal(s syscall.Signal) {
	if s == syscall.SIGTERM {
		l.Kill()
	}
}

// Kill kills the program and all processes that it has started.
func (l *Program) Kill() { windows.TerminateJobObject(l.job, codeFailed) }

// Done is closed when the program has exited.
func (l *Program) Done() <-chan struct{} { return l.done }

// Expired reports whether the program was stopped because its allowed time had passed. Call it only
// after Done is closed.
func (l *Program) Expired() bool { return l.expired }

// Wait waits until Done is closed, and returns the program's exit code. After an error that code is
// unknown.
func (l *Program) Wait() (code int, err error) {
	l.wg.Wait()
	l.timer.Stop()
	windows.CloseHandle(l.job)
	var exit *exec.ExitError
	if l.err != nil && !errors.As(l.err, &exit) {
		return codeFailed, l.err
	}
	return l.cmd.ProcessState.ExitCode(), nil
}

// Guard only prints an error, because on Windows a job object does the guard's work.
func Guard([]string) int {
	fmt.Fprintln(os.Stderr, "chubby: this is no command to type; see: chubby help lock")
	return codeFailed
}
