//go:build unix

package chubbycmd

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// "chubby restore" does not wait for a secret or settings that come through a pipe.
func TestRestoreDoesNotReadSettingsFromPipe(t *testing.T) {
	addr, dir := cell(t), t.TempDir()
	code, backup, errs := typed(t, "", "backup", "-", "--addrs", addr, "--timeout", "1m")
	if code != exitDone {
		t.Fatal(errs)
	}
	pipe := filepath.Join(dir, "pipe")
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("CHUBBY_ADDRS", addr)
	for _, variable := range []string{"CHUBBY_SECRET_FILE", "CHUBBY_CONFIG"} {
		t.Setenv(variable, pipe)
		if code, _, errs := typed(t, backup, "restore", "-", "--dir", filepath.Join(dir, variable), "--id", "db1"); code != exitDone {
			t.Errorf("%s: got exit code %d and %q, want 0", variable, code, errs)
		}
	}
}
