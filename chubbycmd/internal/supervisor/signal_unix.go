//go:build unix

package supervisor

import (
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// isTerminationSignal reports whether s asks the program and all its descendants to end.
func isTerminationSignal(s os.Signal) bool { return s == unix.SIGTERM || s == unix.SIGINT }

// recordDirectSignal records a signal that was sent to the guard itself. Such a signal went to all
// processes of the service, so the program has it too, and may be exiting already. If the signal
// asks the program to exit, suspended processes are resumed.
func (g *guard) recordDirectSignal(s os.Signal) {
	g.relay.recordDirect(s.(syscall.Signal), bootTime())
	if isTerminationSignal(s) {
		g.endRequested, g.phase, g.nextScan = true, phaseTerminating, 0
		g.signalDescendants(unix.SIGCONT) // forwardSignal will not run for this signal
	}
}

// forwardSignal sends a signal that the holder ordered to the program and its descendants.
func (g *guard) forwardSignal(s syscall.Signal) {
	if isTerminationSignal(s) {
		g.endRequested = true
		g.beginTermination()
	}
	sharedGroupHasIt := g.relay.takeGroupSignal(s, bootTime())
	// The signal makes processes exit, and a scan can miss the children of an exiting process. So one
	// scan comes before the signal to the group. The second finds what the group has started meanwhile.
	earlier := g.listDescendants()
	g.signalOwnGroup(s)
	list := addMissedProcesses(g.listDescendants(), earlier)
	if sharedGroupHasIt {
		g.signalOutsideSharedGroup(list, s)
	} else {
		g.signalRest(list, s)
	}
	// A suspended process must resume to handle the signal. A process that waits for the terminal is
	// resumed for every signal, such as the SIGHUP of a closed terminal, because nobody else resumes it.
	if g.stoppedAt > 0 || isTerminationSignal(s) || g.terminalReported {
		g.signalOwnGroup(unix.SIGCONT)
		g.signalRest(list, unix.SIGCONT)
	}
}

// stopProgram schedules SIGTERM for the program. The main loop sends SIGKILL after killAfter.
func (g *guard) stopProgram() {
	if g.stoppedAt == 0 {
		g.stoppedAt = bootTime()
		g.beginTermination()
		g.relay.scheduleForward(unix.SIGTERM, g.stoppedAt, min(forwardDelay, g.killAfter/10))
	}
}

// terminateOrphans sends SIGTERM once to each descendant in another session that has lost its
// parent. While the parent lives, it passes the signal on, as su and sudo do. The guard does not
// add a second SIGTERM then, because many programs take that as "exit at once".
func (g *guard) terminateOrphans() {
	for _, p := range g.descendants {
		if p.inOtherSession && p.orphan && !p.isProgram && !g.terminatedOrphans[p.pid] {
			g.terminatedOrphans[p.pid] = true
			g.reportIfDenied(p.pid, unix.Kill(p.pid, unix.SIGTERM))
			g.reportIfDenied(p.pid, unix.Kill(p.pid, unix.SIGCONT))
		}
	}
}

// signalDescendants sends a signal to the program and its descendants.
func (g *guard) signalDescendants(s syscall.Signal) {
	g.signalOwnGroup(s)
	g.signalRest(g.listDescendants(), s)
}

// signalOwnGroup signals the process group of a running program, if the program has its own. That
// group comes first and takes one call, so that no process in it can fork in between.
func (g *guard) signalOwnGroup(s syscall.Signal) {
	if g.processGroup != 0 && !g.programExited {
		g.reportIfDenied(g.pid, unix.Kill(-g.processGroup, s))
	}
}

// isSpared reports whether the guard keeps a forwarded signal from p. A process in another session gets
// the signal from its parent instead, such as su. The program has no such parent, and is spared only
// SIGHUP, because setsid(1) is used to survive the terminal's hangup.
func (p process) isSpared(s syscall.Signal) bool {
	return p.inOtherSession && (!p.isProgram || s == unix.SIGHUP)
}

// signalRest signals the descendants that signalOwnGroup has not reached. SIGKILL and SIGCONT spare none.
func (g *guard) signalRest(descendants []process, s syscall.Signal) {
	signalledGroups := map[int]bool{g.processGroup: g.processGroup != 0 && !g.programExited}
	for _, p := range descendants {
		switch {
		case signalledGroups[p.group]:
		case p.isSpared(s) && s != unix.SIGKILL && s != unix.SIGCONT:
		case g.signalsWholeGroup(p.group, s):
			signalledGroups[p.group] = true
			g.reportIfDenied(p.pid, unix.Kill(-p.group, s))
		default:
			g.reportIfDenied(p.pid, unix.Kill(p.pid, s))
		}
	}
}

// signalsWholeGroup reports whether s goes to the whole process group of a descendant. Processes
// that each start the next and exit can outrun any scan, but not a signal to their group. That group
// has no daemon, because a group lies within one session.
func (g *guard) signalsWholeGroup(group int, s syscall.Signal) bool {
	if group <= 1 { // kill(2) gives 0 and -1 other meanings
		return false
	}
	if group == g.sharedGroup || group == os.Getpid() { // the groups of the holder and the guard
		return false
	}
	return group == g.processGroup || s == unix.SIGKILL
}

// signalOutsideSharedGroup is signalRest for a signal that the holder's process group has had
// already. Programs such as timeout(1) leave that group.
func (g *guard) signalOutsideSharedGroup(descendants []process, s syscall.Signal) {
	for _, p := range descendants {
		if p.group != g.sharedGroup && !p.isSpared(s) {
			g.reportIfDenied(p.pid, unix.Kill(p.pid, s))
		}
	}
}

// reportIfDenied prints a warning, once, if err means that the guard may not signal a process.
func (g *guard) reportIfDenied(pid int, err error) {
	if err == unix.EPERM && !g.deniedReported {
		g.deniedReported = true
		go printError(0, "%s (%d) runs as another user and does not get signals from here; start chubby as that user",
			filepath.Base(g.programName), pid)
	}
}
