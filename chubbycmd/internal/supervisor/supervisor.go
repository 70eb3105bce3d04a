// Package supervisor runs a program that must end when a lock is lost, because the lock's next holder may start soon after.
//
// The process that holds the lock cannot guarantee this alone: if it is killed or stopped, nothing ends its child. So a third process, the
// guard, runs between the two and does nothing else:
//
//	chubby lock ─── orders ──▶ guard ─── starts, ends ──▶ program ──▶ its children
//
// The holder keeps telling the guard until when the program may run. The guard ends the program when that time passes, when the holder
// orders it, or when the holder is gone. It sends SIGTERM to the program and all that the program has started, and SIGKILL after KillAfter.
//
// On Linux the signals reach all descendants of the program, also in the sessions that su and sudo start for their commands. They do not
// reach daemons that the program left behind earlier: processes in their own session whose parents have ended. On other systems they reach
// the program's process group.
//
//	killed or stopped              the program is ended by
//	holder                         the guard
//	guard                          the kernel (Linux), and the holder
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

// Options say what to run, and how it ends.
type Options struct {
	// Guard is a command line that calls the function Guard with the arguments which Start adds. On Linux its first word is only a
	// name: what is called is this very program, even if an upgrade has replaced its file.
	Guard          []string
	Program        []string
	Env            []string // nil = this process's
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// KillAfter is the time between SIGTERM and SIGKILL.
	KillAfter time.Duration
	// Terminal leaves the program in this process's group: what is typed to end or stop one of them reaches both. Without it the
	// program leads a group of its own.
	Terminal bool
	// Leave lets the program's children keep running when it has ended by itself. Without it the guard stays until they have ended, too.
	// It changes nothing on Windows.
	Leave bool
}

// Codes that shells and env(1) give where a program has none of its own.
const (
	codeFailed    = 125 // the guard failed
	codeCannotRun = 126
	codeNotFound  = 127
	codeSignal    = 128 // and the signal's number
)

// exitCode is that of a process that has ended.
func exitCode(s syscall.WaitStatus) int {
	if s.Signaled() {
		return codeSignal + int(s.Signal())
	}
	return s.ExitStatus()
}

// Heard leaves out signals that whoever started this process wants ignored, as nohup does. Who listened to them would end that, for
// the programs that it starts as well.
func Heard(signals ...os.Signal) (list []os.Signal) {
	for _, s := range signals {
		if !signal.Ignored(s) {
			list = append(list, s)
		}
	}
	return list
}
