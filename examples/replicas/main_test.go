package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/examples/internal/freeaddr"
	"github.com/chubbygo/chubby/fence"
)

// A process that restarts on its data directory leads again with a larger fencing token.
func TestRestartedLeaderGetsLargerFencingToken(t *testing.T) {
	// The cell has one member for speed. examples/cluster tests three members.
	peers := map[string]string{"a": freeaddr.New(t)}
	dir := t.TempDir()
	lead := func() fence.Sequencer {
		t.Helper()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var out bytes.Buffer
		err := run(ctx, "a", peers, dir, io.MultiWriter(&out, writer(cancel)))
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("run: %v, want %v", err, context.Canceled)
		}
		_, token, _ := strings.Cut(strings.TrimSpace(out.String()), "fencing token ")
		s, err := fence.Parse(token)
		if err != nil {
			t.Fatalf("%s: %v", &out, err)
		}
		return s
	}
	if first, second := lead(), lead(); second.Compare(first) <= 0 {
		t.Errorf("the second leader has %v, the first had %v", second, first)
	}
}

// writer is an io.Writer that calls the function on each write, and discards the data.
type writer func()

func (w writer) Write(p []byte) (int, error) {
	w()
	return len(p), nil
}
