package chubbycmd

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// A local file that cannot be read or written gives exit code 3, and no advice about the cell.
func TestLocalFileErrorGetsNoAdviceAboutCell(t *testing.T) {
	useCell(t)
	dir := t.TempDir()
	for _, args := range [][]string{
		{"verify", dir},
		{"import", dir},
		{"restore", dir, "--id", "a", "--dir", filepath.Join(dir, "data")},
	} {
		if code, _, errs := typed(t, "", args...); code != exitUnavailable || strings.Contains(errs, "run:") {
			t.Errorf("chubby %q: got exit code %d, want 3 and no advice:\n%s", args, code, errs)
		}
	}
}

// Only errors of the cell get advice about the cell.
func TestDefaultHintTellsLocalErrorsFromCell(t *testing.T) {
	for _, c := range []struct {
		command string
		err     error
		hinted  bool
	}{
		{"backup", &os.LinkError{Op: "rename", Old: "a", New: "b", Err: syscall.EBUSY}, false},
		{"backup", chubby.ErrNoQuorum, true},
		{"restore", chubby.ErrNoSpace, false},
		{"recover", syscall.EIO, false},
		{"recover", &unreachableError{err: chubby.ErrNoQuorum}, true},
		{"set", chubby.ErrNoSpace, true},
	} {
		got := (&invocation{command: findCommand(c.command)}).addDefaultHint(c.err, exitCode(c.err))
		if hinted := got.Error() != c.err.Error(); hinted != c.hinted {
			t.Errorf("chubby %s: got %q; want a hint: %t", c.command, got, c.hinted)
		}
	}
}

// If the disk fills up during a backup, the command does not blame the cell.
func TestFullBackupDiskGetsNoAdviceAboutCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDistantCell(t, time.Millisecond, time.Second)
		code, out := d.call("backup file", func(ctx context.Context, c *invocation) error {
			return orPanic(c.dialForBackup(ctx))(ctx, fullFile{})
		})
		if code != exitUnavailable || strings.Contains(out, "run:") {
			t.Errorf("got exit code %d, want 3 and no advice:\n%s", code, out)
		}
	})
}

// fullFile fails like an os.File on a full disk.
type fullFile struct{}

func (fullFile) Write([]byte) (int, error) {
	return 0, &os.PathError{Op: "write", Path: "file", Err: syscall.ENOSPC}
}

// If "chubby backup --keep" cannot delete old backups, it says that the new backup is complete.
func TestBackupReportsSuccessBeforeFailedCleanup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, dir := newDistantCell(t, time.Millisecond, time.Second), filepath.Join(t.TempDir(), "backups")
		orPanic(0, os.Mkdir(dir, 0o700))
		code, out := d.call("backup DIR/", func(ctx context.Context, c *invocation) error {
			// The summary is printed between the backup and the cleanup.
			c.stdout = notifyingWriter{c.stdout, func() { _ = os.RemoveAll(dir) }}
			return c.backupToFile(ctx, dir, true, 1)
		})
		if code == exitDone || !strings.Contains(out, "the new backup is complete") {
			t.Errorf("got exit code %d, want a failure that names the complete backup:\n%s", code, out)
		}
	})
}

// If an embedded "chubby lock" cannot start its guard, it does not blame the cell.
func TestMissingGuardGetsNoAdviceAboutCell(t *testing.T) {
	useCell(t)
	code, _, errs := typed(t, "", "lock", "/a", "--", orPanic(os.Executable()))
	if code != exitFailed || !strings.Contains(errs, "cannot supervise") || strings.Contains(errs, "doctor") {
		t.Errorf("got exit code %d, want 125 and no advice:\n%s", code, errs)
	}
}

// The command works if HOME is not a directory, but a named settings file must still exist.
func TestHomeNeedNotBeDirectory(t *testing.T) {
	file := write(t, filepath.Join(bare(t), "file"), "")
	for _, home := range []string{os.DevNull, file} {
		t.Setenv("HOME", home)
		if code, _, errs := typed(t, "", "config"); code != exitDone || errs != "" {
			t.Errorf("HOME=%s: got exit code %d, want 0 and no warning:\n%s", home, code, errs)
		}
	}
	if code, _, errs := typed(t, "", "config", "--config", filepath.Join(file, "chubby.json")); code != exitUsage {
		t.Errorf("got exit code %d, want 2:\n%s", code, errs)
	}
}
