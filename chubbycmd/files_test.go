package chubbycmd

import (
	"bytes"
	"strings"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby"
)

// cell opens a single-node cell on a free port and returns its address.
func cell(t *testing.T) string {
	t.Helper()
	node, err := chubby.Open(chubby.Options{Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close() })
	if err := node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return node.Status().Members[0].Addr
}

// chubby set, get, ls, stat and rm print the expected output and exit code for a table of valid and
// invalid command lines.
func TestFileCommandsGiveExpectedOutputAndCode(t *testing.T) {
	useCell(t)
	const anything = "*"
	for _, c := range []struct {
		args, stdin string
		code        int
		out, errs   string
	}{
		{args: "set /a/b one"},
		{args: "get /a/b", out: "one"},
		{args: "get a/b --stale", out: "one"},
		{args: "--json get /a/b", out: anything},
		{args: "set /a/b -5"},
		{args: "get /a/b", out: "-5"},
		{args: "set /a/b -- --x"},
		{args: "get /a/b", out: "--x"},
		{args: "set /a/c -", stdin: "two\nlines\xff\n"},
		{args: "get /a/c", out: "two\nlines\xff\n"},
		{args: "ls /a", out: "b\nc\n"},
		{args: "ls /a --contents", out: "b\t--x\nc\ttwo\\nlines\\xff\\n\n"},
		{args: "ls / --contents", out: "a/\n"},
		{args: "ls /a --contents=perhaps", code: 2, errs: "--contents"},
		{args: "ls", out: "a/\n"},
		{args: "get /a", code: 1, errs: "chubby ls /a"},
		{args: "ls /a/b", code: 1, errs: "chubby get /a/b"},
		{args: "get /none", code: 1, errs: "chubby set /none VALUE"},
		{args: "get --stale /none", code: 1, errs: "chubby set /none VALUE"},
		{args: "set /a/b x --if-absent", code: 1, errs: "chubby get /a/b"},
		{args: "set /a/b x --if-generation 1", code: 1, errs: "chubby stat /a/b"},
		{args: "set /a/b/c x", code: 1, errs: "not a directory"},
		{args: "set /paid/1 done --ttl 24h"},
		{args: "ls /paid --contents --json", out: `*"ttl":"24h","value":"done"}`},
		{args: "stat /paid/1", out: "*24h after it was made"},
		{args: "set /paid/1 done --ttl 24h", code: 1, errs: "chubby get /paid/1"},
		{args: "set /paid/1 done --ttl 24h --if-absent", code: 1, errs: "chubby get /paid/1"},
		{args: "set /paid/2 done --ttl 24h --if-generation 0", code: 2, errs: "--if-generation"},
		{args: "set /paid/2 done --ttl 24h --if-holds 1:local:1:/a:exclusive:5:0", code: 2, errs: "--if-holds"},
		{args: "set /paid/2 done --ttl", code: 2, errs: "--ttl needs a value"},
		{args: "set /paid/2 done --ttl=", code: 2, errs: "--ttl is empty"},
		{args: "set /paid/2 done --ttl 0", code: 2, errs: "leave the flag out"},
		{args: "set /paid/2 done --ttl 1ms", code: 2, errs: "1s to"},
		{args: "get /paid/2", code: 1, errs: "not found"},
		{args: "set / x", code: 2, errs: "root"},
		{args: "rm /a", code: 1, errs: "chubby rm -r /a"},
		// The next case is what rm -r "/a/$job" runs when $job is empty.
		{args: "rm -r /a/", code: 2, errs: "as if a name were empty"},
		{args: "ls /a/", out: anything},
		{args: "rm -r /a"},
		{args: "stat /a", code: 1, errs: "not found"},
		{args: "leader /a", code: 1, errs: "chubby elect /a -- PROGRAM"},
		{args: "check 1:local:1:/a:exclusive:5:0", code: 2, errs: "$CHUBBY_SEQUENCER"},
	} {
		code, out, errs := typed(t, c.stdin, strings.Fields(c.args)...)
		want, partly := strings.CutPrefix(c.out, anything)
		if code != c.code || !partly && out != c.out || !strings.Contains(out, want) || !strings.Contains(errs, c.errs) || c.errs == "" && errs != "" {
			t.Errorf("chubby %s: %d, %q, want %d, %q with %q\n%s", c.args, code, out, c.code, c.out, c.errs, errs)
		}
	}
}

// chubby set can create an expiring key (--ttl) on condition that a given lock is still held
// (--if-holds), and fails once that lock is released.
func TestSetWithTTLAndIfHoldsFailsAfterRelease(t *testing.T) {
	bare(t)
	addr := cell(t)
	t.Setenv("CHUBBY_ADDRS", addr)
	client, err := chubby.Dial(t.Context(), chubby.DialOptions{Addrs: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	l, err := client.Lock(t.Context(), "/l")
	if err != nil {
		t.Fatal(err)
	}
	set := []string{"set", "/paid/1", "done", "--ttl", "1h", "--if-holds", l.Sequencer().String()}
	if code, out, errs := typed(t, "", append(set, "--json")...); code != 0 || !strings.Contains(out, `"ttl":"1h"`) {
		t.Errorf("%d, %q\n%s", code, out, errs)
	}
	if err := l.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	if code, _, errs := typed(t, "", set...); code != 1 || !strings.Contains(errs, "who holds the lock now may write") {
		t.Errorf("%d\n%s", code, errs)
	}
}

// The function that prepares user-chosen names for printing escapes control characters, so that a
// name cannot move the cursor or break a line.
func TestOutputEscapesControlCharacters(t *testing.T) {
	for in, want := range map[string]string{
		"/a b/ö": "/a b/ö", "a\x1b[2Jb\nc": `a\x1b[2Jb\nc`, "\xff": `\xff`, "\u202e": `\u202e`,
	} {
		if got := escapeText(in); got != want {
			t.Errorf("clean(%q) = %q, want %q", in, got, want)
		}
	}
}

// fullDisk is a writer that always fails with ENOSPC.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// If the chubby command-line tool cannot print its result, the exit code tells scripts that the
// requested operation may still have succeeded.
func TestUnwritableOutputExitsAsUncertain(t *testing.T) {
	useCell(t)
	for _, args := range []string{
		"set /a x --if-absent --json", "get /a", "get /a --json", "ls", "ls -l", "stat /a", "locks", "members", "status", "doctor",
		"config", "secret", "version", "help", "help set", "completion bash",
	} {
		var errs bytes.Buffer
		c := &invocation{stdin: strings.NewReader(""), stdout: fullDisk{}, stderr: &errs}
		if code := c.parseAndRun(t.Context(), strings.Fields(args)); code != exitUncertain || !strings.Contains(errs.String(), "cannot write the output") {
			t.Errorf("chubby %s: %d, want %d\n%s", args, code, exitUncertain, &errs)
		}
	}
	if code, out, _ := typed(t, "", "get", "/a"); code != 0 || out != "x" {
		t.Errorf("what was set is %q, %d", out, code)
	}
}

// chubby ls on a file suggests the command that prints the file.
func TestListOfFileSuggestsGet(t *testing.T) {
	useCell(t)
	typed(t, "", "set", "/config", "v")
	if _, _, errs := typed(t, "", "ls", "/config"); !strings.Contains(errs, "to print the file, run: chubby get /config") {
		t.Errorf("got %q, want a hint to print the file", errs)
	}
}
