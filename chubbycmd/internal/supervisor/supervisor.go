// Package supervisor runs a program that must end when a lock is lost, because the lock's next
// holder may start soon after.
//
// The process that holds the lock cannot guarantee this alone: if it is killed or stopped, nothing
// ends its child. So a third process, the guard, runs between the two and does nothing else:
//
//	chubby lock ─── orders ──▶ guard ─── starts, ends ──▶ program ──▶ its children
//
// The holder keeps telling the guard until when the program may run. The guard ends the program
// when that time passes, when the holder orders it, or when the holder is gone. It sends SIGTERM to
// the program and all that the program has started, and SIGKILL after KillAfter.
//
// On Linux the signals reach all descendants of the program, also in the sessions that su and sudo
// start for their commands. They do not reach daemons that the program left behind earlier:
// processes in their own session whose parents have ended. On other systems they reach the
// program's process group.
//
//	killed or stopped              the program is ended by
//	holder                         the guard
//	guard                          the kernel (Linux), and the holder; other sessions keep running
//	holder and guard, at once      the kernel (Linux); children of the program may keep running
//	program                        SIGKILL, which also ends a stopped process
//	all: a frozen machine          nothing, until the machine resumes
//
// On Windows a job object in the kernel does the guard's work, and there is no SIGTERM.
package supervisor

import (
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// Options say which program to run, and how to end it.
type Options struct {
	// Guard is a command line that calls the function Guard with the arguments that Start appends.
	// On Linux its first word is only a name: Start executes the running binary, even if an upgrade
	// has replaced its file.
	Guard          []string
	Program        []string
	Env            []string // nil means the environment of this process
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// KillAfter is the time between SIGTERM and SIGKILL.
	KillAfter time.Duration
	// Terminal keeps the program in this process's group, so that Ctrl-C and Ctrl-Z reach both.
	// Otherwise the program gets a process group of its own.
	Terminal bool
	// ForwardsSignals says that the holder passes on its own signals with Program.Signal. With
	// Terminal, one more process then finds out which of them the program has already.
	ForwardsSignals bool
	// Leave lets the program's children keep running after the program has exited by itself.
	// Otherwise the guard waits until they have exited too. It has no effect on Windows.
	Leave bool
}

// Exit codes for a program that has none of its own, the same as shells and env(1) use.
const (
	codeFailed     = 125 // the guard failed
	codeCannotRun  = 126
	codeNotFound   = 127
	codeSignalBase = 128 // the number of the signal that killed the program is added to this code
)

// exitCode returns the exit code that a shell would report for a process with wait status s.
func exitCode(s syscall.WaitStatus) int {
	if s.Signaled() {
		return codeSignalBase + int(s.Signal())
	}
	return s.ExitStatus()
}

// NotIgnored returns the signals that this process did not inherit as ignored, as it does under
// nohup. Catching an ignored signal would enable it again, also for child processes.
func NotIgnored(signals ...os.Signal) (list []os.Signal) {
	for _, s := range signals {
		if !signal.Ignored(s) {
			list = append(list, s)
		}
	}
	return list
}
