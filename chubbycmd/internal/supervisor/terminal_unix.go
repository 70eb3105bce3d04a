//go:build unix

package supervisor

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// handleSuspension reacts to a child process that the signal s has suspended.
//
// A program with its own process group is in the terminal's background. If it uses /dev/tty, as for
// a password, the kernel suspends it with SIGTTIN or SIGTTOU. The shell does not know that group, so
// it neither reports nor resumes the program. Other suspensions are left to whoever caused them.
// Without a terminal, those signals come from kill, as for a server that uses them as commands.
func (g *guard) handleSuspension(pid int, s syscall.Signal) {
	if g.processGroup == 0 || !g.hasTerminal || s != unix.SIGTTIN && s != unix.SIGTTOU {
		return
	}
	// A program that resets the terminal as it exits, such as git, is suspended again after Ctrl-C, and
	// needs SIGKILL. But a suspended orphan must not cut a running program's shutdown short.
	if g.endRequested && (pid == g.pid || g.programExited) {
		g.stopProgram()
	}
	if !g.terminalReported {
		g.terminalReported = true
		go warnOfTerminalUse(filepath.Base(g.programName))
	}
}

func hasControllingTerminal() bool {
	terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY|unix.O_NONBLOCK, 0)
	if err == nil {
		_ = terminal.Close() // nothing was written
	}
	return err == nil
}

// warnOfTerminalUse says why a program is suspended. It writes to the terminal too, because stderr is
// redirected. Like printError, it can block.
func warnOfTerminalUse(program string) {
	text := program + " is suspended, because it tried to use the terminal; " +
		"that works only if chubby's standard input, output or error is the terminal"
	printError(0, "%s", text)
	if terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY, 0); err == nil {
		defer terminal.Close()
		fmt.Fprintln(terminal, "chubby:", text)
	}
}
