//go:build unix

package chubbycmd

import (
	"bufio"
	"context"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Terminating the "chubby watch" command also terminates the user's script that the command is
// running, including the script's child processes.
func TestStoppingWatchStopsItsProgram(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	// The command runs the script whenever the key changes. The script must get time to clean up.
	useCell(t)
	if code, _, errs := typed(t, "", "set", "/a", "b"); code != 0 {
		t.Fatal(errs)
	}
	said, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer said.Close()
	ctx, signal := context.WithCancelCause(t.Context())
	c := &invocation{stdin: strings.NewReader(""), stdout: out, stderr: io.Discard}
	code := make(chan int, 1)
	go func() {
		defer out.Close()
		code <- c.parseAndRun(ctx, []string{"watch", "/a", "--", "sh", "-c", `trap 'echo cleaned; exit' TERM; sh -c "echo begun; exec sleep 1000" & wait`})
	}()
	b := make([]byte, 6)
	if _, err := io.ReadFull(said, b); err != nil {
		t.Fatal(err)
	}
	signal(signalError{syscall.SIGTERM})
	if got := <-code; got != 128+int(syscall.SIGTERM) {
		t.Errorf("code %d", got)
	}
	// The pipe reaches EOF only after every writer has exited, including the program's child.
	if err := said.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	if rest, err := io.ReadAll(said); string(rest) != "cleaned\n" || err != nil {
		t.Errorf("the program said %q; %v", rest, err)
	}
}

// The "chubby watch" command still reports that a key was deleted, even if the command had fallen
// far behind when the deletion happened.
func TestLaggedWatchReportsDeletions(t *testing.T) {
	bare(t)
	addr := cell(t)
	node, err := chubby.Dial(t.Context(), chubby.DialOptions{Addrs: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	set := func(path string, data []byte) {
		if _, err := node.Set(t.Context(), path, data); err != nil {
			t.Fatal(err)
		}
	}
	set("/b/one/x", nil)
	set("/b/two", nil)
	from, to := io.Pipe()
	ctx, stop := context.WithCancel(t.Context())
	over := make(chan struct{})
	go func() {
		defer close(over)
		defer to.Close()
		c := &invocation{stdin: strings.NewReader(""), stdout: to, stderr: io.Discard}
		c.parseAndRun(ctx, []string{"watch", "-r", "/b", "--addrs", addr, "--timeout", "1m"})
	}()
	defer func() {
		stop()
		from.Close()
		<-over
	}()
	lines := bufio.NewReader(from)
	wants := func(words ...string) {
		t.Helper()
		for _, want := range words {
			line, err := lines.ReadString('\n')
			f := strings.Fields(line)
			if err != nil || len(f) < 3 || f[0]+f[2] != want {
				t.Fatalf("%q, %v, want %s", line, err, want)
			}
		}
	}
	wants("present/b", "present/b/one", "present/b/one/x", "present/b/two")
	set("/b/two", nil) // the test does not read this event's line yet, so the watch blocks
	if err := node.DeleteTree(t.Context(), "/b/one"); err != nil {
		t.Fatal(err)
	}
	large := make([]byte, 250_000)
	for range 80 { // enough data to overflow the member's event history
		set("/elsewhere", large)
	}
	wants("modified/b/two")
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(line, "deleted") {
			if !strings.Contains(line, "/b/one/x") {
				t.Errorf("%q, want what is inside first", line)
			}
			break
		}
	}
	wants("deleted/b/one")
	set("/b/three", nil)
	wants("created/b/three")
}

// Without -r, "chubby watch" runs its program for events below a directory, but not below a file.
func TestWatchRunsNoProgramBelowFile(t *testing.T) {
	bare(t)
	addr := cell(t)
	node, err := chubby.Dial(t.Context(), chubby.DialOptions{Addrs: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	set := func(path string) {
		if _, err := node.Set(t.Context(), path, nil); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		name, flag string
		first      string // the key that exists at the start, below /NAME
		recreate   bool   // a file replaces the directory while the command runs
		want       string
	}{
		{name: "file", flag: "-r=false", want: "modified /file"},
		{name: "deep", flag: "-r", want: "lock acquired /deep/edit"},
		{name: "dir", flag: "-r=false", first: "/key", want: "lock acquired /dir/edit"},
		{name: "later", flag: "-r=false", first: "/key", recreate: true, want: "modified /later"},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := "/" + c.name
			set(path + c.first)
			from, to := io.Pipe()
			ctx, stop := context.WithCancel(t.Context())
			over := make(chan struct{})
			go func() {
				defer close(over)
				defer to.Close()
				command := &invocation{stdin: strings.NewReader(""), stdout: to, stderr: io.Discard}
				command.parseAndRun(ctx, []string{"watch", c.flag, path, "--addrs", addr, "--timeout", "1m",
					"--", "sh", "-c", `echo "$CHUBBY_EVENT $CHUBBY_PATH"`})
			}()
			defer func() {
				stop()
				from.Close()
				<-over
			}()
			runs := bufio.NewScanner(from)
			skipTo := func(run string) {
				for runs.Scan() && runs.Text() != run {
				}
			}
			skipTo("present " + path + c.first)
			if c.recreate {
				if err := node.DeleteTree(t.Context(), path); err != nil {
					t.Fatal(err)
				}
				set(path)
				skipTo("created " + path)
			}
			if _, err := node.Lock(t.Context(), path+"/edit"); err != nil {
				t.Fatal(err)
			}
			if c.recreate || c.first == "" {
				set(path)
			}
			if runs.Scan(); runs.Text() != c.want {
				t.Errorf("the next run is for %q; want %q", runs.Text(), c.want)
			}
		})
	}
}
