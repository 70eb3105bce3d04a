package chubbycmd

import (
	"os/exec"
	"testing"
)

// A quoted directory keeps its name in dash, which is Debian's sh and lacks $'...'.
func TestQuotedWordSurvivesDash(t *testing.T) {
	if _, err := exec.LookPath("dash"); err != nil {
		t.Skip(err)
	}
	for _, word := range []string{"/a\u3000b", "-100%\u00a0it's", "/a\\n\t\"$b", "/grün", ""} {
		quoted := shellQuote([]string{word})
		got, err := exec.Command("dash", "-c", "printf '<%s>' "+quoted).Output()
		if err != nil || string(got) != "<"+word+">" {
			t.Errorf("dash reads %s as %q with the error %v, want %q", quoted, got, err, word)
		}
	}
}
