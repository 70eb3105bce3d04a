//go:build unix

package main

import (
	"os/exec"
	"syscall"
)

// killAll arranges for cmd's child processes, the fuzz workers, to be killed too when cmd's context
// is done.
func killAll(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}
