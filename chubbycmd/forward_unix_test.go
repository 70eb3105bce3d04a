//go:build unix

package chubbycmd

import (
	"syscall"
	"testing"
)

// The command-line tool classifies SIGINT and SIGQUIT as signals that a terminal's keyboard can
// send, but not SIGTERM, SIGHUP, SIGUSR1 or SIGUSR2.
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
