//go:build unix

package chubbycmd

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// userSignals are forwarded to the program too. Their meaning is up to the program.
var userSignals = []os.Signal{syscall.SIGUSR1, syscall.SIGUSR2}

// useOwnProcessGroup makes cmd start in a new process group, which its children inherit.
func useOwnProcessGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// terminateProgram sends SIGTERM to a program, and then SIGCONT, because a suspended process must
// resume to handle the signal.
func terminateProgram(cmd *exec.Cmd) error {
	err := signalProgram(cmd, syscall.SIGTERM)
	_ = signalProgram(cmd, syscall.SIGCONT) // the program may have exited by now
	return err
}

// signalProgram sends s to a program, or to its whole process group if it has its own.
func signalProgram(cmd *exec.Cmd, s syscall.Signal) error {
	if cmd.SysProcAttr == nil {
		return cmd.Process.Signal(s)
	}
	if err := syscall.Kill(-cmd.Process.Pid, s); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return os.ErrProcessDone
}

// waitOrKillGroup waits until the process group of a program that has exited is empty. After d it
// kills the remaining processes.
func waitOrKillGroup(cmd *exec.Cmd, d time.Duration) {
	if cmd.SysProcAttr == nil || cmd.Process == nil {
		return
	}
	for late := time.Now().Add(d); syscall.Kill(-cmd.Process.Pid, 0) == nil; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(late) {
			// An error means that the processes have exited, or belong to another user.
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
			return
		}
	}
}
