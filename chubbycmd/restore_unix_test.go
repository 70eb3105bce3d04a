//go:build unix

package chubbycmd

import (
	"os"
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
	pipe := filepath.Join(dir, ".config", "chubby.json")
	if err := os.Mkdir(filepath.Dir(pipe), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("CHUBBY_ADDRS", addr)
	t.Setenv("CHUBBY_CONFIG", "")
	for variable, value := range map[string]string{"CHUBBY_SECRET_FILE": pipe, "CHUBBY_CONFIG": pipe, "HOME": dir} {
		t.Run(variable, func(t *testing.T) {
			t.Setenv(variable, value)
			if code, _, errs := typed(t, backup, "restore", "-", "--dir", filepath.Join(dir, variable), "--id", "db1"); code != exitDone {
				t.Errorf("got exit code %d and %q, want 0", code, errs)
			}
		})
	}
}
