package rule

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// These texts explain a bad path. Each says how to escape a name that a path cannot hold.
const (
	emptyPartHint = `empty part; parts are separated by one "/". ` +
		`If a name is empty or has a "/" in it, escape it, with url.PathEscape for example`
	dotsPartHint = `nothing is relative, so name the entry itself. A name of dots alone can be escaped: "%2E" is one`
	badBytesHint = "invalid UTF-8 or NUL; escape such a name, with url.PathEscape for example"
)

// CleanPath converts any form of a path to "/a/b", or returns ErrBadPath with the reason. It
// accepts "a/b" and "/a/b/", as people type directories. "/ls/<cell>/a" and "/ls/local/a" are full
// names of "/a" (Chubby §2.3). If the argument is clean already, the result is the argument itself.
// A part may be as long as the whole; see command.Command.Needs for cells of several releases.
//
// Callers send the result and never the argument: members know no other form.
func CleanPath(path, cell string, l Limits) (string, error) {
	p := path
	if n := len(p) - 1; n > 0 && p[n] == '/' && p[n-1] != '/' {
		p = p[:n]
	}
	if rest, ok := cutFirstPart(p, "ls"); ok {
		name, inner, _ := strings.Cut(strings.TrimPrefix(rest, "/"), "/")
		switch {
		case rest == "":
			return "", BadPath(path, "/ls alone names no cell; a full name is /ls/<cell>/...")
		case name != cell && name != "local":
			return "", BadPath(path, fmt.Sprintf("it is in cell %q, and this is cell %q", name, cell))
		case inner == "ls" || strings.HasPrefix(inner, "ls/"):
			return "", BadPath(path, "inside a cell the name ls is taken: full names begin with it")
		}
		p = "/" + inner
	}
	if p == "" {
		return "", BadPath(path, "empty; the root is \"/\"")
	}
	if p[0] != '/' {
		p = "/" + p
	}
	if p == "/" {
		return p, nil
	}
	if len(p) > l.PathBytes {
		return "", BadPath(path, fmt.Sprintf("%d bytes, at most %d (Limits.PathBytes)", len(p), l.PathBytes))
	}
	if !utf8.ValidString(p) || strings.IndexByte(p, 0) >= 0 {
		return "", BadPath(path, badBytesHint)
	}
	depth, start := 0, 1
	for i := 1; i <= len(p); i++ {
		if i < len(p) && p[i] != '/' {
			continue
		}
		switch part := p[start:i]; {
		case part == "":
			return "", BadPath(path, emptyPartHint)
		case part == "." || part == "..":
			return "", BadPath(path, fmt.Sprintf("part %q; %s", part, dotsPartHint))
		}
		depth++
		start = i + 1
	}
	if depth > l.Depth {
		return "", BadPath(path, fmt.Sprintf("%d parts, at most %d (Limits.Depth)", depth, l.Depth))
	}
	return p, nil
}

// RefuseTrailingSlash returns ErrBadPath if path ends with a slash. It is for calls that delete or
// write: "/tenants/" + name with an empty name must not reach the entry of all tenants.
func RefuseTrailingSlash(path string) error {
	if len(path) > 1 && strings.HasSuffix(path, "/") {
		return BadPath(path, `it ends with "/", as if a name were empty; `+
			`to write or delete this very entry, leave the slash out`)
	}
	return nil
}

// cutFirstPart reports whether the first part of path is name, and returns what follows it ("" or
// "/...").
func cutFirstPart(path, name string) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(strings.TrimPrefix(path, "/"), name)
	return rest, ok && (rest == "" || rest[0] == '/') && !strings.HasPrefix(path, "//")
}
