package main

import (
	"os/exec"
	"syscall"
)

// dieWithParent has the kernel kill the process when the driver ends. A node ends by itself when its input does, but not one that
// stands still.
func dieWithParent(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }

// freeze keeps the process from running until thaw.
func (p *process) freeze() error { return p.cmd.Process.Signal(syscall.SIGSTOP) }

func (p *process) thaw() error { return p.cmd.Process.Signal(syscall.SIGCONT) }
