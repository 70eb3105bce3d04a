//go:build unix

package chubbycmd

import (
	"syscall"
	"testing"
)

// With a terminal, lock and elect forward every signal except those of Ctrl-C and Ctrl-\.
func TestOnlyKeyboardSignalsAreLeftToTheTerminal(t *testing.T) {
	for s, want := range map[syscall.Signal]bool{
		syscall.SIGINT: true, syscall.SIGQUIT: true,
		syscall.SIGTERM: false, syscall.SIGHUP: false, syscall.SIGUSR1: false, syscall.SIGUSR2: false,
	} {
		if got := isKeyboardSignal(s); got != want {
			t.Errorf("%v: got %v, want %v", s, got, want)
		}
	}
}
