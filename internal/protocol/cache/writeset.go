package cache

import (
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/state/command"
)

// WriteSet is what one command may change of what clients may have cached, from before it is proposed until its outcome is
// applied or known to be none. It is more rather than less: whether a condition is true or a lock is free is not known
// before the command is executed.
type WriteSet struct {
	// Whose command it is, 0 = nobody's. While a session is being ended no other command of it begins.
	session uint64
	// ends are the sessions that the command ends. What goes with them is known only once all their other commands are
	// decided.
	ends []uint64

	paths []string // entries; with each the ancestors too, since a write makes those that are missing
	trees []string // all that is at or below
	all   bool     // everything: rights may change anywhere

	missing int // acknowledgements and other things still waited for
}

// aclDir is where the access control lists are; what happens there can change who may read what.
const aclDir = "/acl"

// Of tells what c touches. It reads c only during the call, except for its strings.
func Of(c *command.Command) *WriteSet {
	t := &WriteSet{session: c.Session}
	if ends := c.Ends(); len(ends) > 0 {
		t.session, t.ends = 0, slices.Clone(ends)
	}
	for path, reach := range c.Writes() {
		if reach == command.ReachTree {
			t.tree(path)
		} else {
			t.path(path)
		}
	}
	return t
}

func (t *WriteSet) path(path string) {
	if path == aclDir || strings.HasPrefix(path, aclDir+"/") {
		t.all = true
		return
	}
	t.paths = append(t.paths, path)
}

// tree is path for what comes, goes, or gets other rights: an absent path below it takes those of its nearest ancestor.
func (t *WriteSet) tree(path string) {
	t.path(path)
	if t.all = t.all || path == "/"; !t.all {
		t.trees = append(t.trees, path)
	}
}

// parent returns the directory above path, or "" if that is the root.
func parent(path string) string { return path[:max(0, strings.LastIndexByte(path, '/'))] }
