//go:build unix

// Package cputime reads the processor time of the current process.
package cputime

import (
	"syscall"
	"time"
)

// Used returns the processor time that this process has used, in user and kernel mode.
func Used() time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		return 0
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}
