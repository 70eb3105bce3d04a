//go:build !unix

package main

import "os/exec"

// killAll does nothing on this platform. Fuzz workers exit when they lose their coordinator.
func killAll(*exec.Cmd) {}
