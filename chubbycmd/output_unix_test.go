//go:build unix

package chubbycmd

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A secret or a backup makes a new, public file private, and leaves the mode of a prepared file alone.
func TestRedirectedSecretsArePrivate(t *testing.T) {
	useCell(t)
	for _, line := range []string{"secret", "secret --json", "backup -"} {
		for _, test := range []struct {
			name, contents string
			mode, want     fs.FileMode
		}{
			{"created by the shell", "", 0o644, 0o600},
			{"prepared for a group", "", 0o640, 0o640},
			{"a shared log", "an earlier line\n", 0o644, 0o644},
		} {
			name := filepath.Join(t.TempDir(), "out")
			write(t, name, test.contents)
			if err := os.Chmod(name, test.mode); err != nil {
				t.Fatal(err)
			}
			out, err := os.OpenFile(name, os.O_WRONLY|os.O_APPEND, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer out.Close()
			var stderr strings.Builder
			c := &invocation{stdin: strings.NewReader(""), stdout: out, stderr: &stderr}
			if code := c.parseAndRun(t.Context(), strings.Fields(line)); code != exitDone {
				t.Fatalf("%s: exit code %d: %s", line, code, &stderr)
			}
			info, err := out.Stat()
			if err != nil {
				t.Fatal(err)
			}
			if got := info.Mode().Perm(); got != test.want || info.Size() <= int64(len(test.contents)) {
				t.Errorf("%s, %s: got mode %o and %d bytes, want mode %o and the output", line, test.name, got, info.Size(), test.want)
			}
		}
	}
}
