//go:build unix

package supervisor

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// handleSuspension prints a warning, once, if s has suspended process pid because it used /dev/tty,
// as for a password. The shell neither sees nor resumes the program's own process group. The
// warning goes to the terminal too, because stderr is redirected in that case.
func (g *guard) handleSuspension(pid int, s syscall.Signal) {
	if g.processGroup == 0 || s != unix.SIGTTIN && s != unix.SIGTTOU {
		return
	}
	// A program that resets the terminal as it exits, such as git, needs SIGKILL. But a suspended orphan
	// must not cut a running program's shutdown short.
	if g.endRequested && (pid == g.pid || g.programExited) {
		g.stopProgram()
	}
	if g.terminalReported {
		return
	}
	g.terminalReported = true
	text := filepath.Base(g.programName) + " is suspended, because it tried to use the terminal; " +
		"that works only if chubby's standard input, output or error is the terminal"
	go func() {
		printError(0, "%s", text)
		if terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY, 0); err == nil {
			defer terminal.Close()
			fmt.Fprintln(terminal, "chubby:", text)
		}
	}()
}
