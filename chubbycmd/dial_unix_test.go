//go:build unix

package chubbycmd

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// newInvocation returns an invocation of a command line that has not run yet.
func newInvocation(t *testing.T, args ...string) *invocation {
	t.Helper()
	c := &invocation{stdin: strings.NewReader(""), stdout: io.Discard, stderr: io.Discard}
	if err := c.parseArgs(args); err != nil {
		t.Fatal(err)
	}
	return c
}

// Commands that reach one member of a cell without a quorum give up after --timeout, and run nothing.
func TestCommandsGiveUpWithOneAddressAndNoQuorum(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	o := operate(t, 2, true, listenAnywhere)
	o.loseQuorum()
	dir := t.TempDir()
	ran := filepath.Join(dir, "ran")
	var wg sync.WaitGroup
	for line, want := range map[string]int{
		"lock -n /job --":            exitFailed,
		"lock -w 0 /job --":          exitFailed,
		"lock -w 1h /job --":         exitFailed,
		"lock /job --":               exitFailed,
		"elect /job --":              exitFailed,
		"elect --priority 1 /job --": exitFailed,
		"backup -":                   exitUnavailable,
		"backup " + os.DevNull:       exitUnavailable,
		"backup " + dir:              exitUnavailable,
		"evict /job":                 exitUnavailable,
		"evict --session 1":          exitUnavailable,
		"sessions":                   exitUnavailable,
		"watch /job":                 exitUnavailable,
		"leader --watch /job":        exitUnavailable,
	} {
		args := append([]string{"--cell", "orders", "--addrs", o.addrs[0], "--timeout", "300ms"}, strings.Fields(line)...)
		if want == exitFailed {
			args = append(args, "touch", ran)
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var errs bytes.Buffer
			c := &invocation{stdin: strings.NewReader(""), stdout: io.Discard, stderr: &errs, selfCommand: []string{os.Args[0], "chubby"}}
			if got := c.parseAndRun(ctx, args); got != want || ctx.Err() != nil || !strings.Contains(errs.String(), "doctor") {
				t.Errorf("chubby %s: got exit code %d (%v), want %d and a hint:\n%s", line, got, ctx.Err(), want, &errs)
			}
		})
	}
	wg.Wait()
	if files, _ := os.ReadDir(dir); len(files) > 0 {
		t.Errorf("the commands have left %v", files)
	}
}

// loseQuorum stops node b of two, and waits until node a has noticed. The nodes need directories,
// because a node without a disk leaves the cell when it stops.
func (o *operated) loseQuorum() {
	o.t.Helper()
	o.stop(o.nodes["b"])
	for {
		ctx, cancel := context.WithTimeout(o.t.Context(), 500*time.Millisecond)
		_, err := o.nodes["a"].Epoch(ctx)
		cancel()
		if err != nil {
			return
		}
	}
}

// A backup gives up if the quorum is lost after the dial, as while it waits for the reader of a pipe.
func TestBackupGivesUpIfQuorumIsLostAfterDial(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	o := operate(t, 2, true, listenAnywhere)
	c := newInvocation(t, "backup", "-", "--cell", "orders", "--addrs", o.addrs[0], "--timeout", "1m")
	c.command.run = func(ctx context.Context, c *invocation) error {
		backup, err := c.dialForBackup(ctx)
		if err != nil {
			t.Fatal(err)
		}
		o.loseQuorum()
		c.cellFlags["timeout"] = "100ms"
		return backup(ctx, io.Discard)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := c.runCommand(ctx); !errors.Is(err, chubby.ErrNoQuorum) || ctx.Err() != nil {
		t.Errorf("got %v (%v), want ErrNoQuorum", err, ctx.Err())
	}
}

// evict gives up, and says that nothing has changed, if the quorum is lost just after the dial.
func TestEvictGivesUpIfQuorumIsLostAfterDial(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	o := operate(t, 2, true, listenAnywhere)
	c := newInvocation(t, "evict", "/job", "--cell", "orders", "--addrs", o.addrs[0], "--timeout", "1m")
	c.command.run = func(ctx context.Context, c *invocation) error {
		client, err := c.dialQuorum(ctx)
		if err != nil {
			t.Fatal(err)
		}
		o.loseQuorum()
		c.cellFlags["timeout"] = "100ms"
		return c.evictHolders(ctx, client, false)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := c.runCommand(ctx); err == nil || exitCode(err) != exitUnavailable || ctx.Err() != nil {
		t.Errorf("got %v (%v), want exit code %d", err, ctx.Err(), exitUnavailable)
	}
}
