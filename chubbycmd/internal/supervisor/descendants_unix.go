//go:build unix

package supervisor

import (
	"fmt"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// process is the program or one of its descendants.
type process struct {
	pid, group     int
	name           string
	startedAt      int64 // in clock ticks since boot; tells the process from a later one with its ID
	inOtherSession bool  // the process has left the guard's session
	isProgram      bool  // the process is the program itself; set only on Linux
	orphan         bool  // the process's parent has exited
}

func formatProcesses(list []process) string {
	var b strings.Builder
	for i, p := range list {
		if i == 10 {
			fmt.Fprintf(&b, " and %d more", len(list)-i)
			break
		}
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s (%d)", p.name, p.pid)
	}
	return b.String()
}

// programPhase is how far the program is from its end. It decides whether a descendant that has
// lost its parent and left the session counts as a daemon, which may keep running.
type programPhase int

const (
	phaseRunning      programPhase = iota
	phaseBeforeSignal              // the program is about to be signalled; existing daemons may stay
	phaseTerminating               // the program was signalled or killed; no new daemon is recognized
	phaseExited                    // the program exited by itself; all detached processes are daemons
)

// beginTermination enters phaseTerminating. It first scans for daemons, which can be told from the
// program's other descendants only before the program is signalled.
func (g *guard) beginTermination() {
	if g.phase == phaseTerminating {
		return
	}
	if known := g.otherSessions; !g.programExited {
		g.phase = phaseBeforeSignal
		g.listDescendants()
		g.reapChildren()
		if g.programExited {
			g.otherSessions = known // the program exited during the scan, so the scan is unreliable
		}
	}
	g.phase, g.nextScan, g.scanInterval = phaseTerminating, 0, exitPollInterval
}

// setPhaseAfterExit decides how to treat the descendants of a program that has exited. If the
// program was killed or asked to end, they are unfinished work and not daemons.
func (g *guard) setPhaseAfterExit() {
	switch {
	case g.phase == phaseTerminating:
	case g.programExitCode > codeSignalBase && g.programExitCode <= codeSignalBase+64:
		// su and shells exit with such a code when their command was killed.
		g.phase = phaseTerminating
	default:
		g.phase = phaseExited
	}
	g.nextScan, g.scanInterval = 0, exitPollInterval
}

// scanDescendants updates g.descendants and schedules the next scan. A scan of many processes is
// expensive, so the pause between scans grows.
func (g *guard) scanDescendants() {
	began := bootTime()
	g.descendants = g.listDescendants()
	took := bootTime() - began
	g.scanInterval = min(g.scanInterval*3/2, max(maxScanInterval, 200*took))
	g.nextScan = began + max(g.scanInterval, 20*took)
	if g.stoppedAt > 0 || g.endRequested && g.programExited {
		g.terminateOrphans()
	}
}

// reapChildren collects the child processes that have exited. It reports whether it collected any,
// and whether none is left. It passes suspended children to handleSuspension.
//
// Only here does the program's process ID, or that of its group, become free for reuse. So no
// signal can reach an unrelated process.
func (g *guard) reapChildren() (reaped, noneLeft bool) {
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG|unix.WUNTRACED, nil)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil:
			return reaped, !g.isGroupAlive()
		case pid == 0:
			return reaped, false
		case !status.Exited() && !status.Signaled(): // suspended; on BSD, Stopped is false for SIGSTOP
			g.handleSuspension(pid, status.StopSignal())
			continue
		case pid == g.pid:
			g.programExited, g.programExitCode = true, exitCode(syscall.WaitStatus(status))
		}
		reaped = true
	}
}
