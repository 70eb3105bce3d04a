//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// The bridge that connects the pods, and this program's address on it.
const (
	bridge     = "pods"
	bridgeAddr = "10.77.0.1"
)

// sandbox is what a pod has before its program starts, and keeps across restarts: a network with an
// address, a host name, and a root directory.
type sandbox struct {
	addr, root string
	calls      chan func() // functions to run on the thread that is in the sandbox's network
}

// newBridge makes the bridge to which all sandboxes are connected.
func newBridge() error {
	return runIP("link set lo up", "link add "+bridge+" type bridge",
		"addr add "+bridgeAddr+"/16 dev "+bridge, "link set "+bridge+" up")
}

// newSandbox makes sandbox number n. The files of image are linked into its /bin.
func newSandbox(n int, hostname, root string, image map[string]string) (*sandbox, error) {
	p := &sandbox{addr: fmt.Sprintf("10.77.%d.%d", 1+n/250, 1+n%250), root: root, calls: make(chan func())}
	if err := os.MkdirAll(filepath.Join(root, "bin"), 0o755); err != nil {
		return nil, err
	}
	for name, file := range image {
		if err := os.Link(file, filepath.Join(root, "bin", name)); err != nil {
			return nil, err
		}
	}
	if err := p.mount("/proc", "/proc"); err != nil {
		return nil, err
	}
	go func() {
		// Namespaces belong to a thread, and commands start in those of the thread that starts
		// them. The thread ends with this goroutine, which never unlocks it.
		runtime.LockOSThread()
		for f := range p.calls {
			f()
		}
	}()
	var thread int
	err := p.runInside(func() error {
		thread = unix.Gettid()
		return errors.Join(unix.Unshare(unix.CLONE_NEWNET|unix.CLONE_NEWUTS), unix.Sethostname([]byte(hostname)))
	})
	if err == nil {
		err = runIP(fmt.Sprintf("link add pod%d type veth peer name eth0 netns %d", n, thread),
			fmt.Sprintf("link set pod%d master %s up", n, bridge))
	}
	if err == nil {
		err = p.runInside(func() error {
			return runIP("link set lo up", "addr add "+p.addr+"/16 dev eth0", "link set eth0 up",
				"route add default via "+bridgeAddr)
		})
	}
	if err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

// runInside calls f in the sandbox's network.
func (p *sandbox) runInside(f func() error) error {
	done := make(chan error)
	p.calls <- func() { done <- f() }
	return <-done
}

// mount binds a directory of this machine to a path in the sandbox.
func (p *sandbox) mount(from, at string) error {
	at = filepath.Join(p.root, at)
	if err := os.MkdirAll(at, 0o755); err != nil {
		return err
	}
	return unix.Mount(from, at, "", unix.MS_BIND|unix.MS_REC, "")
}

// writeFile writes a file in the sandbox.
func (p *sandbox) writeFile(at, text string) error {
	at = filepath.Join(p.root, at)
	if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
		return err
	}
	return os.WriteFile(at, []byte(text), 0o644)
}

// startCommand starts a program in the sandbox.
func (p *sandbox) startCommand(cmd *exec.Cmd, as identity) error {
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: p.root, Credential: &syscall.Credential{
		Uid: as.RunAsUser, Gid: as.RunAsGroup, Groups: []uint32{as.FSGroup},
	}}
	return p.runInside(cmd.Start)
}

// close ends the sandbox's thread, and with it the network.
func (p *sandbox) close() { close(p.calls) }

// runIP runs commands of iproute2.
func runIP(commands ...string) error {
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}
