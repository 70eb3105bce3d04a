//go:build unix

package chubbycmd

import (
	"context"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// chubby elect runs its program and exits, although neither it nor its guard can write to stderr.
func TestElectFinishesWithFullStderr(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	unread, full, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer unread.Close()
	defer full.Close()
	go full.Write(make([]byte, 4<<20)) // returns when the pipe is closed
	if _, err := unread.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	// chubby warns of -n with -w, and the guard reports the process that the program leaves behind.
	cmd := exec.CommandContext(ctx, os.Args[0], "chubby", "elect", "--addrs", cell(t), "--timeout", "1m", "--lease", "1m",
		"-n", "-w", "1m", "/job", "--", "sh", "-c", "sleep 2 & echo ran")
	cmd.Stderr, cmd.WaitDelay = full, time.Minute
	if out, err := cmd.Output(); err != nil || string(out) != "ran\n" {
		t.Errorf("got %q and %v, want the program's output", out, err)
	}
}
