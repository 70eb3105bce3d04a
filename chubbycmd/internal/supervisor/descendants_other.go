//go:build unix && !linux

package supervisor

import (
	"cmp"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// bootTime reads the wall clock, which all processes share. If the clock jumps backwards, a program
// whose holder has stalled runs longer.
func bootTime() time.Duration { return time.Duration(time.Now().UnixNano()) }

// useRunningExecutable does nothing on this system. The guard is started by its file name, so a
// waiting holder fails if an upgrade removes that file.
func useRunningExecutable(*exec.Cmd) {}

func setProcessName() {}

func becomeSubreaper() {}

func killWithParent(*syscall.SysProcAttr) {}

// sessionTracker is empty, because only on Linux does the guard find descendants in other sessions.
type sessionTracker struct{}

// isGroupAlive reports whether any process is left in the program's own process group.
func (g *guard) isGroupAlive() bool {
	return g.processGroup != 0 && unix.Kill(-g.processGroup, 0) == nil
}

// listDescendants returns the program, or after its exit one entry for the rest of its process
// group.
func (g *guard) listDescendants() []process {
	if g.programExited && !g.isGroupAlive() {
		return nil
	}
	if g.programExited {
		return []process{{pid: -g.processGroup, name: "its group"}}
	}
	return []process{{pid: g.pid, group: cmp.Or(g.processGroup, g.sharedGroup), name: g.programName}}
}

// addMissedProcesses returns list, because only on Linux can a scan miss a process that an earlier one found.
func addMissedProcesses(list, _ []process) []process { return list }

// killMarked does nothing, because only on Linux is the environment of other processes read.
func killMarked(string) {}
