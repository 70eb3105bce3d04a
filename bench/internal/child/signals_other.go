//go:build !linux

package child

import (
	"errors"
	"os/exec"
)

func dieWithParent(*exec.Cmd) {}

// Freeze fails, because without dieWithParent a frozen process could outlive its parent.
func (p *Process) Freeze() error {
	return errors.New("processes are stopped and continued on Linux only")
}

// Thaw does nothing, because no process is frozen.
func (p *Process) Thaw() error { return nil }
