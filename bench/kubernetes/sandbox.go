//go:build linux

package main

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/chubbygo/chubby/bench/internal/netns"
)

// sandbox is what a pod has before its program starts, and keeps across restarts: a network with an
// address, a host name, and a root directory.
type sandbox struct {
	*netns.Machine
	hostname, root string
}

// newSandbox makes sandbox number n. The files of image are linked into its /bin.
func newSandbox(n int, hostname, root string, image map[string]string) (_ *sandbox, err error) {
	p := &sandbox{hostname: hostname, root: root}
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
	if p.Machine, err = netns.NewBridged(n); err != nil {
		return nil, err
	}
	return p, nil
}

// enter gives the calling thread the sandbox's network and host name. It is a child.Options.Enter.
func (p *sandbox) enter() error {
	if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
		return err
	}
	return errors.Join(unix.Sethostname([]byte(p.hostname)), p.Enter())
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
