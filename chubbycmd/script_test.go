package chubbycmd

import (
	"strings"
	"testing"
)

// scriptLine is a command with its expected exit code and a substring of its expected output.
type scriptLine struct {
	args string
	code int
	says string // "" matches any output
}

func runScript(t *testing.T, lines []scriptLine) {
	t.Helper()
	for _, l := range lines {
		code, out, errs := typed(t, "", words(t, l.args)...)
		if code != l.code || !strings.Contains(out+errs, l.says) {
			t.Errorf("chubby %s: %d, want %d with %q\n%s%s", l.args, code, l.code, l.says, out, errs)
		}
	}
}

// useCell opens a single-node cell and points all commands at it, with a timeout that is long
// enough for a busy machine.
func useCell(t *testing.T) (addr string) {
	t.Helper()
	bare(t)
	addr = cell(t)
	t.Setenv("CHUBBY_ADDRS", addr)
	t.Setenv("CHUBBY_TIMEOUT", "1m")
	return addr
}
