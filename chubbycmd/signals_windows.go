package chubbycmd

import (
	"os"
	"os/exec"
	"time"
)

// userSignals is empty, because Windows has no SIGUSR1 and SIGUSR2 to forward.
var userSignals []os.Signal

// useOwnProcessGroup does nothing, because Windows has no signals for process groups.
func useOwnProcessGroup(*exec.Cmd) {}

// terminateProgram kills a program, because Windows has no SIGTERM.
func terminateProgram(cmd *exec.Cmd) error { return cmd.Process.Kill() }

// waitOrKillGroup does nothing, because a program has no process group of its own on Windows.
func waitOrKillGroup(*exec.Cmd, time.Duration) {}
