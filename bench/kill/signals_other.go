//go:build !linux

package main

import (
	"errors"
	"os/exec"
)

func dieWithParent(*exec.Cmd) {}

// errNoFreeze keeps a process that stands still from outliving its driver where the kernel does not see to that.
var errNoFreeze = errors.New("processes are stopped and continued on Linux only; use another -mode")

func (p *process) freeze() error { return errNoFreeze }

func (p *process) thaw() error { return errNoFreeze }
