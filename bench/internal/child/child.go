// Package child starts the processes of a benchmark, reads their output and stops them.
package child

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"
)

// Self returns a command that runs the current program with args.
func Self(args ...string) *exec.Cmd {
	path, err := os.Executable()
	return &exec.Cmd{Path: path, Args: append([]string{path}, args...), Err: err}
}

// Options are the optional settings of Start.
type Options struct {
	// Log names a file to which standard error is appended. Without OnLine, so is standard output.
	Log string
	// Enter runs on the thread that starts the process, so the process inherits its namespaces.
	Enter func() error
	// OnLine gets each line of standard output, in order and without the newline. That includes
	// lines that were still in the pipe when the process died, but not an unfinished last line.
	OnLine func(line string)
	// OnExit gets the result of Wait, after the last call of OnLine and before Done is closed.
	OnExit func(err error)
}

// Process is a child process. Its methods are safe for concurrent use.
type Process struct {
	Cmd   *exec.Cmd
	Stdin io.WriteCloser // nil if the command came with its own input
	Done  chan struct{}  // closed when the process has exited and all its output has been read
	err   error          // the result of Cmd.Wait; set before Done is closed
}

// Start starts cmd. On Linux the kernel kills the process when this program exits.
func Start(cmd *exec.Cmd, o Options) (*Process, error) {
	if o.Log != "" {
		log, err := os.OpenFile(o.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err != nil {
			return nil, err
		}
		defer log.Close() // the process has its own descriptor
		cmd.Stderr = log
		if o.OnLine == nil {
			cmd.Stdout = log
		}
	}
	p := &Process{Cmd: cmd, Done: make(chan struct{})}
	dieWithParent(cmd)
	started := make(chan error)
	go func() {
		// The kernel kills the process when the thread that started it exits, so this goroutine
		// keeps its thread. It never unlocks the thread, which Enter may have changed.
		runtime.LockOSThread()
		err := p.start(o)
		started <- err
		if err == nil {
			<-p.Done
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	return p, nil
}

// start starts the process from the calling thread, and a goroutine that closes p.Done.
func (p *Process) start(o Options) (err error) {
	if o.Enter != nil {
		err = o.Enter()
	}
	var stdout io.Reader = strings.NewReader("")
	if err == nil && o.OnLine != nil {
		stdout, err = p.Cmd.StdoutPipe()
	}
	if err == nil && p.Cmd.Stdin == nil {
		p.Stdin, err = p.Cmd.StdinPipe()
	}
	if err == nil {
		err = p.Cmd.Start()
	}
	if err != nil {
		return err
	}
	go func() {
		defer close(p.Done)
		lines := bufio.NewReader(stdout) // a Scanner would limit the length of a line
		for line, err := lines.ReadString('\n'); err == nil; line, err = lines.ReadString('\n') {
			o.OnLine(strings.TrimSuffix(line, "\n"))
		}
		p.err = p.Cmd.Wait()
		if o.OnExit != nil {
			o.OnExit(p.err)
		}
	}()
	return nil
}

// Run starts cmd as Start does, and waits until it has exited.
func Run(cmd *exec.Cmd, o Options) error {
	p, err := Start(cmd, o)
	if err != nil {
		return err
	}
	return p.Wait()
}

// Output runs cmd and returns its standard output. If cmd fails, the error quotes its standard
// error. enter is used as Options.Enter.
func Output(cmd *exec.Cmd, enter func() error) (string, error) {
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := Run(cmd, Options{Enter: enter}); err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), nil
}

// Signal sends a signal to the process.
func (p *Process) Signal(s os.Signal) error { return p.Cmd.Process.Signal(s) }

// Wait waits for Done, and returns an error unless the exit status was 0.
func (p *Process) Wait() error {
	<-p.Done
	return p.err
}

// WaitOrKill is like Wait, but kills the process if it has not exited after timeout.
func (p *Process) WaitOrKill(timeout time.Duration) error {
	defer time.AfterFunc(timeout, p.Kill).Stop()
	return p.Wait()
}

// Kill ends the process as a crash would, and waits for Done.
func (p *Process) Kill() {
	_ = p.Cmd.Process.Kill() // this fails only if the process has exited already
	<-p.Done
}
