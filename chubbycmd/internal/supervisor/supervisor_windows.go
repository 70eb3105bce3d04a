package supervisor

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// Program is the holder's end. Its methods are for one goroutine.
type Program struct {
	cmd   *exec.Cmd
	job   windows.Handle
	timer *time.Timer
	done  chan struct{}
	wg    sync.WaitGroup
	err   error // set before done is closed
}

// Start runs the program, which may run for the time given if nothing more is said. An error means that it was not started.
func Start(o Options, allowed time.Duration) (*Program, error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return nil, err
	}
	// The job's last handle is ours: when this process ends, however it does, all in the job is ended.
	info := windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION{}
	info.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
	if _, err := windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(&info)), uint32(unsafe.Sizeof(info))); err != nil {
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
	process, err := windows.OpenProcess(windows.PROCESS_SET_QUOTA|windows.PROCESS_TERMINATE, false, uint32(l.cmd.Process.Pid))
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
	l.timer = time.AfterFunc(allowed, l.Kill)
	l.wg.Go(func() {
		defer close(l.done)
		l.err = l.cmd.Wait()
	})
	return l, nil
}

// Allow tells that the program may run for so long from now, if nothing more is said.
func (l *Program) Allow(d time.Duration) { l.timer.Reset(d) }

// Stop has the program ended, which is at once here.
func (l *Program) Stop() { l.Kill() }

// Signal ends the program if s is one that ends programs. Those of the console reach it by themselves.
func (l *Program) Signal(s syscall.Signal) {
	if s == syscall.SIGTERM {
		l.Kill()
	}
}

// Kill ends the program, and what it has started.
func (l *Program) Kill() { windows.TerminateJobObject(l.job, codeFailed) }

// Done is closed when the program has ended.
func (l *Program) Done() <-chan struct{} { return l.done }

// Wait waits for that, and gives the program's exit code. After an error there is none.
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

// Guard is not needed here.
func Guard([]string) int {
	fmt.Fprintln(os.Stderr, "chubby: this is no command to type; see: chubby help lock")
	return codeFailed
}
