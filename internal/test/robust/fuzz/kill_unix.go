//go:build unix

package main

import (
	"os/exec"
	"syscall"
)

// killAll makes the end of cmd's context the end of every process that cmd started: Go's fuzzing has workers.
func killAll(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}
