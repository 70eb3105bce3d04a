package chubbycmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// withoutGenerations reduces each line of "chubby ls -l" to the size and the name.
func withoutGenerations(out string) string {
	return regexp.MustCompile(`(?m)^ *(\S+) +\S+  `).ReplaceAllString(out, "$1 ")
}

// chubby ls -r prints full paths and total sizes in each format, and fails only at the end if it may
// not read a key.
func TestListRecursiveOutput(t *testing.T) {
	useCell(t)
	for key, value := range map[string]string{"/t/a/b/c": "123", "/t/a/d": "45", "/t/new\nline/-x y": "6"} {
		if code, _, errs := typed(t, "", "set", key, value); code != exitDone {
			t.Fatal(errs)
		}
	}
	check := func(args string, wantCode int, want ...string) (stderr string) {
		t.Helper()
		code, out, errs := typed(t, "", strings.Fields(args)...)
		if got := withoutGenerations(out); code != wantCode || strings.TrimSpace(got) != strings.Join(want, "\n") {
			t.Errorf("%s: code %d, %q, %s; want code %d, %q", args, code, got, errs, wantCode, want)
		}
		return errs
	}
	check("ls -r t/a/", exitDone, "/t/a/b/c", "/t/a/b/", "/t/a/d")
	check("ls -r --contents /ls/local/t/a", exitDone, "/t/a/b/c\t123", "/t/a/b/", "/t/a/d\t45")
	check("ls -r -l", exitDone,
		"3 /t/a/b/c", "3 /t/a/b/", "2 /t/a/d", "5 /t/a/", `1 /t/new\nline/-x y`, `1 /t/new\nline/`, "6 /t/")
	check("ls -l /t/a", exitDone, "0 b/", "2 d")
	check("ls -r /missing", exitNo)
	check("ls -r /t/a/d", exitNo)

	_, out, _ := typed(t, "", "ls", "-r", "--json", "--contents", "/t/a")
	var got string
	for line := range strings.Lines(out) {
		var key map[string]any
		if err := json.Unmarshal([]byte(line), &key); err != nil {
			t.Fatal(err)
		}
		got += fmt.Sprintln(key["path"], key["size"], key["total_size"], key["value"])
	}
	if want := "/t/a/b/c 3 3 123\n/t/a/b 0 3 <nil>\n/t/a/d 2 2 45\n"; got != want {
		t.Errorf("JSON has %q, want %q", got, want)
	}

	runScript(t, []scriptLine{
		{"acl --turn-on", 0, ""},
		{"acl /acl/ops --add alice", 0, ""},
		{"set /t/a/c secret", 0, ""},
		{"acl /t/a/b --read ops", 0, ""},
		{"acl /t/a/c --read ops", 0, ""},
	})
	errs := check("ls -r -l /t/a", exitNotPermitted, "? /t/a/b/", "? /t/a/c", "2 /t/a/d")
	for _, want := range []string{"may not read /t/a/b,", "may not read /t/a/c,", "incomplete"} {
		if !strings.Contains(errs, want) {
			t.Errorf("the warnings %q lack %q", errs, want)
		}
	}
	check("ls -r /t/a/b", exitNotPermitted)
}

// listingTest runs "chubby ls -r -l /" in virtual time, and lets a test act in the middle of the walk.
type listingTest struct {
	*testing.T
	cell        *chubbytest.Cell
	onFirstLine func() error // its error is the result of writing that line
	out         strings.Builder
}

// runListingTest calls test with a cell in which each of the files has one byte.
func runListingTest(t *testing.T, files []string, test func(*listingTest)) {
	bare(t)
	synctest.Test(t, func(t *testing.T) {
		l := &listingTest{T: t, cell: chubbytest.NewCell(t, 1)}
		for _, file := range files {
			l.set(file)
		}
		test(l)
	})
}

func (t *listingTest) set(file string) {
	t.Helper()
	if _, err := t.cell.Node(0).Set(t.Context(), file, []byte("x")); err != nil {
		t.Fatal(err)
	}
}

func (t *listingTest) Write(line []byte) (int, error) {
	if t.out.Len() == 0 && t.onFirstLine != nil {
		if err := t.onFirstLine(); err != nil {
			return 0, err
		}
	}
	return t.out.Write(line)
}

func (t *listingTest) list() (code int, out string) {
	c := &invocation{command: lsCommand(), stdout: t, stderr: t.Output(), loadSettingsFile: noSettingsFile}
	l := lister{listFlags: listFlags{long: true, recursive: true}, invocation: c, client: t.cell.Dial()}
	code = c.reportError(t.Context(), l.run(t.Context(), "/"))
	return code, withoutGenerations(t.out.String())
}

func (t *listingTest) wantListing(wantCode int, want string) {
	t.Helper()
	if code, got := t.list(); code != wantCode || got != want {
		t.Errorf("got code %d and %q, want code %d and %q", code, got, wantCode, want)
	}
}

func TestListRecursiveDescendsBelowElectionsAndLockedFiles(t *testing.T) {
	runListingTest(t, []string{"/election/a", "/locked"}, func(t *listingTest) {
		node := t.cell.Node(0)
		if _, err := node.Campaign(t.Context(), "/election", []byte("me")); err != nil {
			t.Fatal(err)
		}
		if _, err := node.Lock(t.Context(), "/locked"); err != nil {
			t.Fatal(err)
		}
		t.set("/locked/b")
		t.wantListing(exitDone, "1 /election/a\n3 /election/\n1 /locked/b\n2 /locked/\n")
	})
}

func TestListRecursiveContinuesAfterDirectoriesVanish(t *testing.T) {
	runListingTest(t, []string{"/a", "/deleted/x", "/replaced/x", "/z/x"}, func(t *listingTest) {
		t.onFirstLine = func() error {
			node := t.cell.Node(0)
			err := errors.Join(node.DeleteTree(t.Context(), "/deleted"), node.DeleteTree(t.Context(), "/replaced"))
			t.set("/replaced")
			return err
		}
		t.wantListing(exitDone, "1 /a\n0 /deleted/\n0 /replaced/\n1 /z/x\n1 /z/\n")
	})
}

// A walk may take longer than --timeout, and continues with a directory's next page afterwards.
func TestListRecursiveOutlastsTimeout(t *testing.T) {
	const depth, width = 32, 1001 // the longest path, and more than one page
	files := []string{strings.Repeat("/a", depth)}
	for i := range width {
		files = append(files, fmt.Sprintf("/a/file%d", i))
	}
	runListingTest(t, files, func(t *listingTest) {
		t.cell.Delay(defaultTimeout/depth, defaultTimeout/depth)
		start := time.Now()
		code, out := t.list()
		if took := time.Since(start); took <= defaultTimeout {
			t.Errorf("the walk took only %v", took)
		}
		if lines := strings.Count(out, "\n"); code != exitDone || lines != depth+width {
			t.Errorf("got code %d and %d lines, want %d lines", code, lines, depth+width)
		}
		if want := fmt.Sprintf("\n%d /a/\n", len(files)); !strings.HasSuffix(out, want) {
			t.Errorf("the output does not end with %q", want)
		}
	})
}

// A walk that loses the cell prints no total that is too small.
func TestListRecursiveStopsWithoutCell(t *testing.T) {
	runListingTest(t, []string{"/a/a", "/a/b/x", "/c/x"}, func(t *listingTest) {
		var cut time.Time
		t.onFirstLine = func() error {
			t.cell.CutClients(0)
			cut = time.Now()
			return nil
		}
		t.wantListing(exitUnavailable, "1 /a/a\n")
		if took := time.Since(cut); took > defaultTimeout {
			t.Errorf("gave up after %v, want at most %v", took, defaultTimeout)
		}
	})
}

func TestListRecursiveReportsOutputError(t *testing.T) {
	runListingTest(t, []string{"/a/b/c"}, func(t *listingTest) {
		t.onFirstLine = func() error { return io.ErrClosedPipe }
		t.wantListing(exitUncertain, "")
	})
}
