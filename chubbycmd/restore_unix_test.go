//go:build unix

package chubbycmd

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// "chubby restore" does not wait for a secret that comes through a pipe.
func TestRestoreDoesNotReadSecretFromPipe(t *testing.T) {
	addr, dir := cell(t), t.TempDir()
	code, backup, errs := typed(t, "", "backup", "-", "--addrs", addr, "--timeout", "1m")
	if code != exitDone {
		t.Fatal(errs)
	}
	pipe := filepath.Join(dir, "secret")
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("CHUBBY_ADDRS", addr)
	t.Setenv("CHUBBY_SECRET_FILE", pipe)
	if code, _, errs := typed(t, backup, "restore", "-", "--dir", filepath.Join(dir, "data"), "--id", "db1"); code != exitDone {
		t.Errorf("got exit code %d and %q, want 0", code, errs)
	}
}
