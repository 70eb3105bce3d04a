//go:build !unix

package main

import "os/exec"

// killAll does nothing more than the standard library: workers end when they miss their coordinator.
func killAll(*exec.Cmd) {}
