package rule

import (
	"errors"
	"net/url"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/test/allocs"
)

// CleanPath fails with ErrBadPath or returns a path that a second CleanPath leaves unchanged.
func FuzzCleanPath(f *testing.F) {
	for _, p := range []string{"/a/b", "a", "/ls/local/a", "/ls", "//", "/a/..", "/\xff", "a/b/", "/ls/local/"} {
		f.Add(p)
	}
	l := Limits{}.WithDefaults()
	f.Fuzz(func(t *testing.T, p string) {
		defer allocs.Watch(t)()
		c, err := CleanPath(p, "local", l)
		if err != nil {
			if !errors.Is(err, fault.ErrBadPath) {
				t.Fatal(err)
			}
			return
		}
		again, err := CleanPath(c, "local", l)
		if err != nil || again != c {
			t.Fatalf("%q is %q, which is %q, %v", p, c, again, err)
		}
	})
}

// The key paths "a/b" and "/a/b/" both mean "/a/b", but a doubled slash, as in "/a//b", is an
// error.
func TestCleanPathNormalizesSpellings(t *testing.T) {
	l := Limits{}.WithDefaults()
	for typed, want := range map[string]string{
		"/a/b": "/a/b", "a/b": "/a/b", "/a/b/": "/a/b", "a/b/": "/a/b", "a/": "/a", "/": "/",
		"/ls/local/a/": "/a", "/ls/local": "/", "/ls/local/": "/", "ls/local/": "/",
		"//": "", "a//": "", "/a//": "", "/a//b": "", "//a/": "", "": "", "/ls/": "", "/ls/local//": "", "/./": "",
	} {
		got, err := CleanPath(typed, "local", l)
		if got != want || (err == nil) != (want != "") || err != nil && !errors.Is(err, fault.ErrBadPath) {
			t.Errorf("%q is %q, %v; want %q", typed, got, err, want)
		}
	}
	longest := "/" + strings.Repeat("a", l.PathBytes-1)
	if got, err := CleanPath(longest+"/", "local", l); got != longest || err != nil {
		t.Error(err)
	}
}

// The error for an invalid key path, such as "/x/../y", suggests a fix: percent-encode the
// offending part, as in a URL.
func TestPathErrorSuggestsEscaping(t *testing.T) {
	// The advice must also work: CleanPath has to accept each name after URL escaping.
	l := Limits{}.WithDefaults()
	for _, name := range []string{"a/b", "", ".", "..", "a\x00b", "\xff"} {
		_, err := CleanPath("/x/"+name+"/y", "local", l)
		if err == nil && name == "a/b" {
			err = BadPath("", emptyPartHint) // "a/b" is a valid path, so check the hint directly
		}
		if !errors.Is(err, fault.ErrBadPath) || !strings.Contains(err.Error(), "escape") {
			t.Errorf("%q: %v", name, err)
		}
		escaped := url.PathEscape(name)
		if name == "" || strings.Trim(name, ".") == "" {
			escaped = strings.Repeat("%2E", len(name)) + "_"
		}
		if _, err := CleanPath("/x/"+escaped+"/y", "local", l); err != nil {
			t.Errorf("%q: %v", escaped, err)
		}
	}
}

// A path that consists of one long name is accepted up to the length limit for paths, and refused
// if it is one byte longer.
func TestComponentMayFillPathLimit(t *testing.T) {
	l := Limits{}.WithDefaults()
	if _, err := CleanPath("/"+strings.Repeat("a", l.PathBytes-1), "local", l); err != nil {
		t.Error(err)
	}
	if _, err := CleanPath("/"+strings.Repeat("a", l.PathBytes), "local", l); !errors.Is(err, fault.ErrBadPath) || !strings.Contains(err.Error(), "Limits.PathBytes") {
		t.Error(err)
	}
}

// If creating the chubby key /a/b fails because /a is not a directory, the error names /a and
// suggests deleting that key.
func TestNotADirectoryErrorNamesTheFile(t *testing.T) {
	err := ResultError("p", &command.Result{Code: command.NotDir, Path: "/file"})
	if !errors.Is(err, fault.ErrNotDir) || !strings.Contains(err.Error(), "/file is a file") || !strings.Contains(err.Error(), "delete") {
		t.Error(err)
	}
}
