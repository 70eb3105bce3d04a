//go:build !linux

package netns

import (
	"errors"
	"syscall"
)

// These stubs let bench/kill, which needs a network only in some modes, compile on all systems.

func Unprivileged() *syscall.SysProcAttr { return nil }
func mountProc() error                   { return errors.ErrUnsupported }
func (m *Machine) unshare() error        { return errors.ErrUnsupported }
func (m *Machine) Enter() error          { return errors.ErrUnsupported }
