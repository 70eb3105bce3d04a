//go:build unix

package main

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/contrib/witness"
	"github.com/chubbygo/chubby/internal/test/shellenv"
	"github.com/chubbygo/chubby/internal/test/slow"
)

func TestMain(m *testing.M) {
	shellenv.Hide()
	m.Run()
}

// terminal runs one copy of the program.
type terminal struct {
	ctx   context.Context // ends with the program's error
	lines chan string
	stop  func()
}

func start(t *testing.T, note string) *terminal {
	ctx, cancel := context.WithCancelCause(t.Context())
	var wg sync.WaitGroup
	term := &terminal{ctx, make(chan string), func() { cancel(nil); wg.Wait() }}
	wg.Go(func() { cancel(run(ctx, note, term)) })
	t.Cleanup(term.stop)
	return term
}

func (term *terminal) Write(line []byte) (int, error) {
	select {
	case term.lines <- string(line):
	case <-term.ctx.Done():
	}
	return len(line), nil
}

func (term *terminal) awaitNote(t *testing.T, note string) {
	t.Helper()
	for timeout := time.After(3 * time.Minute); ; {
		select {
		case line := <-term.lines:
			if line == fmt.Sprintf("the note is %q\n", note) {
				return
			}
		case <-term.ctx.Done():
			t.Fatal(context.Cause(term.ctx))
		case <-timeout:
			t.Fatalf("the program has not printed %q", note)
		}
	}
}

// Two copies without any variable form one cell on loopback, and the note outlives both.
func TestTwoCopiesFindEachOther(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("it takes real seconds")
	}
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	first := start(t, "hello")
	first.awaitNote(t, "hello")
	second := start(t, "world")
	second.awaitNote(t, "world")
	first.awaitNote(t, "world")

	members := listMembers(t, "file://"+filepath.Join(dir, "chubby-notes"))
	if len(members) != 2 {
		t.Errorf("got the members %v, want two", members)
	}
	for _, m := range members {
		if addr, err := netip.ParseAddrPort(m.Addr); err != nil || !addr.Addr().IsLoopback() {
			t.Errorf("%s is at %s, want loopback", m.ID, m.Addr)
		}
	}

	first.stop()
	second.stop()
	start(t, "").awaitNote(t, "world")
}

func listMembers(t *testing.T, url string) []chubby.Member {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	mirror, err := witness.OpenMirror(url)
	if err != nil {
		t.Fatal(err)
	}
	c, err := chubby.Dial(ctx, chubby.DialOptions{Mirror: mirror})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	members, err := c.Members(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return members
}

// A replica with a secret refuses to start without CHUBBY_MIRROR, instead of using local files.
func TestSecretNeedsMirrorVariable(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	t.Setenv("CHUBBY_SECRET", strings.Repeat("0123456789abcdef", 4))
	t.Setenv("CHUBBY_LISTEN", "127.0.0.1:0")
	term := start(t, "hello")
	select {
	case line := <-term.lines:
		t.Errorf("the program printed %q, want an error", line)
	case <-term.ctx.Done():
		if err := context.Cause(term.ctx); !strings.Contains(err.Error(), "s3://") {
			t.Errorf("got %v, want an error that asks for a URL", err)
		}
	}
}
