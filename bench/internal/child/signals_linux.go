package child

import (
	"cmp"
	"os/exec"
	"syscall"
)

// dieWithParent makes the kernel kill the process when its parent exits. Closing its standard input
// would not be enough, because a frozen process cannot notice that.
func dieWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, new(syscall.SysProcAttr))
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
}

// Freeze keeps the process from running until Thaw is called.
func (p *Process) Freeze() error { return p.Signal(syscall.SIGSTOP) }

// Thaw resumes a frozen process.
func (p *Process) Thaw() error { return p.Signal(syscall.SIGCONT) }
