//go:build unix

package main

import "syscall"

// yield lets the nodes have the processor when both want it.
func yield() { _ = syscall.Setpriority(syscall.PRIO_PROCESS, 0, 10) }
