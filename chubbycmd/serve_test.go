package chubbycmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/config/credential"
	"github.com/chubbygo/chubby/internal/hook"
)

// chubby serve exits after a disk I/O error, which a restart may fix, but stays up after data
// corruption to serve its status page.
func TestServeExitsOnlyIfRestartHelps(t *testing.T) {
	for _, tt := range []struct {
		fault error
		pages string
		ends  bool
	}{
		{syscall.EIO, "", true},
		{syscall.EIO, "127.0.0.1:0", true},
		{chubby.ErrCorrupt, "127.0.0.1:0", false},
	} {
		var broken atomic.Bool
		node, err := chubby.Open(chubby.Options{Hooks: &hook.Hooks{Storage: func(string) error {
			if broken.Load() {
				return tt.fault
			}
			return nil
		}}})
		if err != nil {
			t.Fatal(err)
		}
		defer node.Close()
		if err := node.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		served := make(chan error, 1)
		go func() { served <- runNode(ctx, node, tt.pages, slog.New(slog.DiscardHandler)) }()
		broken.Store(true)
		if _, err := node.Set(t.Context(), "/a", nil); err == nil {
			t.Fatal("written to a broken disk")
		}
		<-node.Done()
		if !tt.ends {
			stop()
		}
		if err := <-served; tt.ends != errors.Is(err, tt.fault) {
			t.Errorf("after %v, with pages at %q: %v", tt.fault, tt.pages, err)
		}
	}
}

// The logger for the HTTP server of "chubby serve" writes only one line when the same error occurs
// 100 times in quick succession.
func TestRepeatedHTTPServerErrorIsLoggedOnce(t *testing.T) {
	var said bytes.Buffer
	log := newHTTPErrorLog(slog.New(slog.NewTextHandler(&said, nil)))
	for range 100 {
		log.Print("http: Accept error: accept tcp [::]:8980: accept4: too many open files; retrying in 1s")
	}
	if lines := strings.Count(said.String(), "\n"); lines != 1 || !strings.Contains(said.String(), `level=WARN msg="status page" error="http: Accept error`) {
		t.Errorf("%d lines:\n%s", lines, &said)
	}
}

// When a local problem such as a full disk stops chubby serve, the error says what to fix on this
// machine and does not suggest diagnosing the whole cell.
func TestServeErrorSuggestsLocalFix(t *testing.T) {
	for _, tt := range []struct {
		err        error
		args, want string
	}{
		{nil, "serve --listen :0", "--secret-file chubby.secret\n"},
		{fmt.Errorf("move entries: %w", syscall.ENOSPC), "", "; free some space on the disk of the data directory, then restart the node\n"},
		{fmt.Errorf("open log.db: %w; give it to that user", fs.ErrPermission), "", "; give it to that user\n"},
	} {
		var out, errs bytes.Buffer
		if tt.err == nil {
			if code := Main(strings.Fields(tt.args), nil, &out, &errs); code != exitUsage {
				t.Errorf("%s: code %d", tt.args, code)
			}
		} else {
			c := &invocation{command: serveCommand(), stderr: &errs}
			c.reportError(t.Context(), tt.err)
		}
		if !strings.Contains(errs.String(), tt.want) || strings.Contains(errs.String(), "doctor") {
			t.Errorf("%s%v: %s", tt.args, tt.err, errs.String())
		}
	}
}

// The exit code of chubby serve lets the systemd unit restart a member after a temporary fault, but
// not after a permanent fault.
func TestServeExitCodeTellsIfRestartHelps(t *testing.T) {
	unit, err := os.ReadFile("../examples/systemd/chubby.service")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"StartLimitIntervalSec=0\n", "Restart=always\n", fmt.Sprintf("RestartPreventExitStatus=%d\n", exitNo)} {
		if !strings.Contains(string(unit), "\n"+line) {
			t.Errorf("the unit lacks %s", line)
		}
	}
	for _, tt := range []struct {
		err  error
		ends bool
	}{
		{chubby.ErrRemoved, true},
		{chubby.ErrCorrupt, true},
		{chubby.ErrWrongCell, true},
		{fault.RestartableError{Err: chubby.ErrRemoved}, false}, // a node without a disk restarts as a new member
		{chubby.ErrInUse, false},
		{syscall.EADDRNOTAVAIL, false},
		{syscall.EIO, false},
		{fmt.Errorf("mkdir /mnt/disk/cell: %w", fs.ErrNotExist), false},
		{fmt.Errorf("%w: CHUBBY_SECRET_FILE: %w", chubby.ErrBadOptions, fs.ErrNotExist), false},
	} {
		c := &invocation{command: serveCommand(), stderr: io.Discard}
		if code := c.reportError(t.Context(), tt.err); code == exitDone || tt.ends != (code == exitNo) {
			t.Errorf("%v: code %d", tt.err, code)
		}
	}
}

// The "chubby serve" command refuses to start a new node in a data directory that contains
// unrelated files.
func TestServeRefusesDirectoryWithForeignFiles(t *testing.T) {
	// Unrelated files are accepted once the directory also holds a node's data (log.db).
	dir := t.TempDir()
	secret := write(t, filepath.Join(dir, "secret"), credential.NewSecret())
	write(t, filepath.Join(dir, ".profile"), "")
	c := &invocation{stderr: io.Discard}
	if err := c.checkDataDir(dir, []string{secret}); err != nil {
		t.Errorf("beside its own settings: %v", err)
	}
	write(t, filepath.Join(dir, "passwd"), "")
	if code, _, errs := typed(t, "", "serve", "--dir", dir, "--secret-file", secret); code != exitUsage || !strings.Contains(errs, "contains passwd") {
		t.Errorf("code %d, want %d\n%s", code, exitUsage, errs)
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) != 3 {
		t.Errorf("left are %v, %v", files, err)
	}
	write(t, filepath.Join(dir, "log.db"), "")
	if err := c.checkDataDir(dir, nil); err != nil {
		t.Errorf("in its own directory: %v", err)
	}
}

// chubby serve --expect fails with a usage error if it lacks a join or listen address, or would
// listen on the network without TLS or a secret.
func TestServeExpectRequiresJoinListenAndSecret(t *testing.T) {
	for _, tt := range []struct{ args, want string }{
		{"serve --expect 3", "Join is empty"},
		{"serve --expect 0 --join orders:8900", "use a whole number of at least 1"},
		{"serve --expect 3 --join orders:8900", "Listen: empty"},
		{"serve --expect 3 --join orders:8900 --listen :8900", "set TLS or Secret"},
	} {
		if code, out, errs := typed(t, "", strings.Fields(tt.args)...); code != exitUsage || out != "" || !strings.Contains(errs, tt.want) || strings.Contains(errs, "a cell of one") {
			t.Errorf("%s: code %d\n%s%s", tt.args, code, out, errs)
		}
	}
}

// For a quoted cell name, serve advises --join-only only with a disk, and otherwise warns of a second cell.
func TestQuotedCellNameAdvisesJoinOnlyOnlyWithDisk(t *testing.T) {
	for dir, want := range map[string]string{"": "second cell", t.TempDir(): "--join-only"} {
		got := fmt.Sprint(checkNewCellName(chubby.Options{Cell: `"orders"`, Dir: dir, Join: []string{"web:8900"}, Expect: 3}))
		if !strings.Contains(got, want) || dir == "" && strings.Contains(got, "--join-only") {
			t.Errorf("Dir %q: got %q, want only the advice with %q", dir, got, want)
		}
	}
}
