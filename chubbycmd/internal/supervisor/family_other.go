//go:build unix && !linux

package supervisor

import (
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// bootTime is the same for all processes. Who sets it back lets a program run longer that has lost its holder.
func bootTime() time.Duration { return time.Duration(time.Now().UnixNano()) }

// self changes nothing: a program is called by its name, and an upgrade that takes that away ends what waits.
func self(*exec.Cmd) {}

func disguise() {}

func adopt() {}

func dieTogether(*syscall.SysProcAttr) {}

// outside is for systems that tell what comes from the program.
type outside struct{}

// groupLives tells whether somebody is left in the program's group.
func (g *guard) groupLives() bool { return g.group != 0 && unix.Kill(-g.group, 0) == nil }

// family is the program alone, or its group, as far as it can be known here.
func (g *guard) family() []process {
	if g.ended && !g.groupLives() {
		return nil
	}
	if g.ended {
		return []process{{pid: -g.group, name: "its group"}}
	}
	return []process{{pid: g.pid, group: g.group, name: g.name}}
}

// killMarked is for systems that show the environment of others.
func killMarked(string) {}
