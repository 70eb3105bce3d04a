//go:build unix

package chubbycmd

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby/internal/node/epoch"
)

// A backup into a directory that cannot be synced exits with 3, as after other failures of a local
// file, and keeps the file.
func TestBackupReportsDirectoryThatCannotBeSynced(t *testing.T) {
	o := operate(t, 1, false, listenAnywhere)
	dir, err := os.MkdirTemp("/tmp", "chubby") // not t.TempDir, which another user cannot reach
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = errors.Join(os.Chmod(dir, 0o700), os.RemoveAll(dir)) })
	if err := os.Chmod(dir, 0o333); err != nil { // a sync must open the directory for reading
		t.Fatal(err)
	}
	file := filepath.Join(dir, "backup")
	cmd := exec.Command(os.Args[0], "chubby", "backup", file, "--cell", "orders", "--addrs", o.addrs[0], "--timeout", "1m")
	cmd.Dir, cmd.Env = "/", []string{"HOME=" + dir}
	if os.Getuid() == 0 { // root may read every directory
		cmd.Path = "/proc/self/exe"
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	}
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Skipf("cannot run the command without root's rights: %v", err)
	}
	if code := cmd.ProcessState.ExitCode(); code != exitUnavailable || !strings.Contains(string(out), "the backup is complete") {
		t.Errorf("got exit code %d, want %d: %s", code, exitUnavailable, out)
	}
	backup, err := os.ReadFile(file)
	if _, bad := epoch.Verify(bytes.NewReader(backup)); err != nil || bad != nil {
		t.Errorf("the backup is not whole: %v", errors.Join(err, bad))
	}
}
