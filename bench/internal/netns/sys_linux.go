package netns

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Isolated returns attributes that give a process its own network, mounts, IPC and process IDs.
// When that process exits, the kernel kills all processes that it has started. It requires root.
func Isolated() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{
		Cloneflags:   syscall.CLONE_NEWNET | syscall.CLONE_NEWPID | syscall.CLONE_NEWIPC,
		Unshareflags: syscall.CLONE_NEWNS, // here, package syscall also makes all mounts private
	}
}

// Unprivileged returns attributes that give a process its own network, and do not require root.
func Unprivileged() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}},
	}
}

// mountProc makes /proc show the new process IDs of an Isolated process.
func mountProc() error {
	if os.Getpid() != 1 {
		return nil
	}
	return unix.Mount("proc", "/proc", "proc", 0, "")
}

// unshare moves the calling thread into a new network namespace, which becomes the machine's.
func (m *Machine) unshare() (err error) {
	if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
		m.ns, err = os.Open("/proc/thread-self/ns/net")
	}
	return err
}

// Enter moves the calling thread onto the machine. Use it only as child.Options.Enter.
func (m *Machine) Enter() error { return unix.Setns(int(m.ns.Fd()), unix.CLONE_NEWNET) }
