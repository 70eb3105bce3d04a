//go:build unix

package chubbycmd

import (
	"syscall"
	"testing"
)

// In a terminal, chubby lock and chubby elect forward signals to their program, except for Ctrl-C
// and Ctrl-\, which the terminal delivers itself.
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
