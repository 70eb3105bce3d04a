// Package supervisor runs a program that must end when what allows it to run does: a lock, whose next holder may begin soon after.
//
// A process that holds a lock and has a child cannot promise that alone. It may be killed, or stopped, and then nobody ends the
// child. So between the two stands a third, the guard, which does nothing else:
//
//	chubby lock ─── orders ──▶ guard ─── starts, ends ──▶ program ──▶ its children
//
// The holder tells the guard again and again until when the program may run. When that time comes without news, when the holder
// says so, or when it is gone, the guard sends SIGTERM to the program and all that it has started, and SIGKILL after KillAfter.
//
// On Linux that is all that descends from the program, also in the sessions that su and sudo begin for their commands. Daemons are
// excepted, which the program has left behind before: they are in a session of their own, and their parents have ended. Elsewhere it is the
// program's group.
//
//	killed or stopped              who ends the program
//	holder                         guard
//	guard                          the kernel (Linux), and the holder
//	holder and guard, at once      the kernel, on Linux; children of the program may live on
//	program                        it is ended by SIGKILL, which a stopped process obeys too
//	all of it: a frozen machine    nobody, until it thaws
//
// On Windows a job object does the work of the guard, in the kernel, and there is no SIGTERM.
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
	// Leave lets what the program leaves running go on when it has ended by itself. Without it the leash holds until that has ended, too.
	// It changes nothing on Windows.
	Leave bool
}

// Codes that shells and env(1) give where a program has none of its own.
const (
	codeFailed    = 125 // the leash did not hold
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
