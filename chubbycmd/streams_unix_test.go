//go:build unix

package chubbycmd

import (
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby/internal/node/epoch"
)

// If the output path is a named pipe or a symbolic link, the chubby backup command writes through
// the pipe or link instead of replacing it.
func TestBackupKeepsPipesAndSymlinks(t *testing.T) {
	useCell(t)
	t.Chdir(t.TempDir())
	if err := syscall.Mkfifo("pipe", 0o600); err != nil {
		t.Fatal(err)
	}
	write(t, "old", "a file")
	for name, to := range map[string]string{"link": "old", "early": "later"} {
		if err := os.Symlink(to, name); err != nil {
			t.Fatal(err)
		}
	}
	read := make(chan []byte, 1)
	go func() {
		b, _ := os.ReadFile("pipe") // a failed read shows up below as an invalid backup
		read <- b
	}()
	got := make(map[string][]byte)
	for _, name := range []string{"pipe", "link", "early", "new", "-"} {
		code, out, errs := typed(t, "", "backup", name)
		if code != exitDone {
			t.Fatalf("backup %s: %d\n%s", name, code, errs)
		}
		switch name {
		case "-":
			got[name], out = []byte(out), errs
		case "pipe":
			got[name] = <-read
		default:
			got[name], _ = os.ReadFile(name)
		}
		if !strings.Contains(out, "is whole") {
			t.Errorf("backup %s says %q", name, out)
		}
	}
	for name, b := range got {
		if _, err := epoch.Verify(bytes.NewReader(b)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	for name, want := range map[string]fs.FileMode{"pipe": fs.ModeNamedPipe, "link": fs.ModeSymlink, "early": fs.ModeSymlink, "old": 0, "later": 0, "new": 0} {
		if info, err := os.Lstat(name); err != nil || info.Mode().Type() != want {
			t.Errorf("%s is %v, %v, want %v", name, info, err, want)
		}
	}
	if left, _ := filepath.Glob("*"); len(left) != 6 {
		t.Errorf("there are %v", left)
	}
	if code, _, errs := typed(t, string(got["-"]), "verify", "-"); code != exitDone {
		t.Errorf("verify -: %d\n%s", code, errs)
	}
	if code, _, errs := typed(t, "", "backup", ""); code != exitUsage || !strings.Contains(errs, "is a shell variable unset?") {
		t.Errorf(`backup "": %d, %s`, code, errs)
	}
}

// chubby set rejects a closed stdin and chubby backup rejects a closed stdout, but an empty stdin
// is a valid value.
func TestClosedStdinOrStdoutIsUsageError(t *testing.T) {
	useCell(t)
	for _, c := range []struct {
		line string
		code int
		left string // the value of /a afterwards
	}{
		{"set /a text", exitDone, "text"},
		{"set /a - <&-", exitUsage, "text"},
		{"backup - >&-", exitUsage, "text"},
		{"set /a - </dev/null", exitDone, ""},
	} {
		cmd := exec.Command("sh", "-c", `"$0" chubby `+c.line, os.Args[0])
		said, _ := cmd.CombinedOutput()
		if code := cmd.ProcessState.ExitCode(); code != c.code || code != exitDone && !strings.Contains(string(said), "is closed") {
			t.Errorf("chubby %s: %d, want %d\n%s", c.line, code, c.code, said)
		}
		if code, out, errs := typed(t, "", "get", "/a"); code != exitDone || out != c.left {
			t.Errorf("after chubby %s there is %q, want %q\n%s", c.line, out, c.left, errs)
		}
	}
}

// With 2>&1, neither a warning nor the summary gets into a backup, but an error is still printed.
func TestBackupWithBothStreamsInOneFile(t *testing.T) {
	bare(t)
	addrs := cell(t) + ",127.0.0.1:99999" // the invalid port causes a warning
	backup := func(args ...string) (code int, output string) {
		cmd := exec.Command(os.Args[0], append([]string{"chubby", "backup", "--timeout", "1m"}, args...)...)
		out, _ := cmd.CombinedOutput()
		return cmd.ProcessState.ExitCode(), string(out)
	}
	for _, name := range []string{"-", "/dev/fd/1"} {
		code, out := backup(name, "--addrs", addrs)
		if _, err := epoch.Verify(strings.NewReader(out)); code != exitDone || err != nil {
			t.Errorf("backup %s: exit code %d, and %v", name, code, err)
		}
		code, _, errs := typed(t, out+"summary\n", "verify", "-")
		if code != 1 || !strings.Contains(errs, "head -c") || strings.Contains(errs, "corrupt") || strings.Contains(errs, "another backup") {
			t.Errorf("verify with text after the backup: got %d, %q; want the command that removes the text", code, errs)
		}
	}
	if code, out := backup("-", "--addrs", cell(t), "--cell", "other"); code == exitDone || !strings.Contains(out, "--cell") {
		t.Errorf("got %d, %q; want an error about the cell's name", code, out)
	}
}
