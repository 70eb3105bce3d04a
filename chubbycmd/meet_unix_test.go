//go:build unix

package chubbycmd

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/node/head"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// With only a mirror, chubby elect waits for the first cell, and leads again in the next cell at another address.
func TestElectFindsNextCellInMirror(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	store := new(memmirror.Store)
	tokens, stdout, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer tokens.Close()
	defer stdout.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	finder, exit := head.FinderOf(store), make(chan int)
	c := &invocation{stdin: strings.NewReader(""), stdout: stdout, stderr: io.Discard, selfCommand: []string{os.Args[0], "chubby"}}
	c.loadMirror = func() (*head.Finder, error) { return finder, nil }
	go func() {
		// The program of the second term exits, and with it the command.
		const program = `[ -e "$0" ] && exec echo "$CHUBBY_SEQUENCER"; : >"$0"; echo "$CHUBBY_SEQUENCER"; exec sleep 600`
		code := c.parseAndRun(ctx, []string{"elect", "/job", "--", "sh", "-c", program, t.TempDir() + "/led"})
		stdout.Close()
		exit <- code
	}()
	var last fence.Sequencer
	lines := bufio.NewScanner(tokens)
	for term := range 2 {
		node, err := chubby.Open(chubby.Options{Mirror: store, Listen: freeAddr(t), ID: "n", Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer node.Close()
		if !lines.Scan() {
			t.Fatalf("the command has exited with %d before term %d", <-exit, term)
		}
		token, err := fence.Parse(lines.Text())
		if err != nil || token.Epoch != node.Status().Epoch || token.Epoch <= last.Epoch {
			t.Errorf("got the token %q (%v) after %v, want one of the new cell", lines.Text(), err, last)
		}
		if last = token; term == 0 {
			node.Close()
		}
	}
	if code := <-exit; code != 0 {
		t.Errorf("got exit code %d, want the program's", code)
	}
}

// The command takes CHUBBY_MIRROR only if this machine has no member, which responds without the store.
func TestMirrorRanksBelowLocalMember(t *testing.T) {
	bare(t)
	running, unused := cell(t), freeAddr(t)
	t.Setenv("CHUBBY_MIRROR", "unknown://store")
	if m, err := readMirror(running); m != nil || err != nil {
		t.Errorf("beside a member: got %v, %v", m, err)
	}
	if _, err := readMirror(unused); exitCode(err) != exitUsage {
		t.Errorf("without a member: got %v, want the URL refused", err)
	}
}
