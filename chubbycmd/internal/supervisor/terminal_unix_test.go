//go:build unix

package supervisor

import (
	"syscall"
	"testing"
)

// The guard stops a suspended program only if the terminal keeps it from ending as it was asked to.
func TestSuspensionStopsOnlyProgramThatCannotEnd(t *testing.T) {
	const program, orphan = 100, 101
	for name, c := range map[string]struct {
		pid                                  int
		signal                               syscall.Signal
		sharesGroup, asked, exited, wantStop bool
		noTerminal                           bool
	}{
		"prompt":                 {pid: program, signal: syscall.SIGTTIN},
		"reads while it ends":    {pid: program, signal: syscall.SIGTTIN, asked: true, wantStop: true},
		"writes while it ends":   {pid: program, signal: syscall.SIGTTOU, asked: true, wantStop: true},
		"SIGSTOP":                {pid: program, signal: syscall.SIGSTOP, asked: true},
		"Ctrl-Z":                 {pid: program, signal: syscall.SIGTSTP, asked: true},
		"in the shell's job":     {pid: program, signal: syscall.SIGTTOU, asked: true, sharesGroup: true},
		"without a terminal":     {pid: program, signal: syscall.SIGTTOU, asked: true, noTerminal: true},
		"orphan during shutdown": {pid: orphan, signal: syscall.SIGTTOU, asked: true},
		"orphan after shutdown":  {pid: orphan, signal: syscall.SIGTTOU, asked: true, exited: true, wantStop: true},
		"orphan after exit":      {pid: orphan, signal: syscall.SIGTTOU, exited: true},
	} {
		// In this state the guard neither prints nor looks for processes. Only its main loop sends signals.
		g := guard{hasTerminal: !c.noTerminal, terminalReported: true, phase: phaseTerminating, relay: newSignalRelay()}
		g.pid, g.endRequested, g.programExited = program, c.asked, c.exited
		if !c.sharesGroup {
			g.processGroup = program
		}
		g.handleSuspension(c.pid, c.signal)
		if got := g.stoppedAt != 0; got != c.wantStop {
			t.Errorf("%s: the guard stops the program: %t, want %t", name, got, c.wantStop)
		}
	}
}
