//go:build unix

package main

import "syscall"

// yield lowers this process's priority, so that the nodes get the CPU first.
func yield() { _ = syscall.Setpriority(syscall.PRIO_PROCESS, 0, 10) }
