package state

import (
	"bytes"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/state/command"
)

// SubtreeUpdate brings a reader's Subtree to one revision. It points to the state's own records, so
// it takes 8 bytes for each file, and it keeps nothing else of that state in memory.
type SubtreeUpdate struct {
	Revision, Epoch uint64

	OnlyChanges bool     // the reader keeps the files that are not mentioned
	Exists      bool     // without OnlyChanges: there is a key at the top of the subtree
	Deleted     []string // with OnlyChanges: paths that have no file any more

	files []*entry
	bytes int // of the contents of all files that were added
}

// Len returns the number of files and deleted paths.
func (u *SubtreeUpdate) Len() int { return len(u.files) + len(u.Deleted) }

// Bytes returns the size of the files' contents. PopFile does not reduce it.
func (u *SubtreeUpdate) Bytes() int { return u.bytes }

// Sum returns the Sum of a Subtree that has just the files of u.
func (u *SubtreeUpdate) Sum() (total SubtreeSum) {
	for _, e := range u.files {
		total += sumOfFile(e)
	}
	return total
}

// AddFile adds a file that a member has sent. It copies the contents, because a file that never
// changes would otherwise keep the whole message in memory.
func (u *SubtreeUpdate) AddFile(file *command.Entry) {
	e := entryOfView(file)
	e.data = bytes.Clone(e.data)
	u.add(e)
}

func (u *SubtreeUpdate) add(e *entry) {
	u.files = append(u.files, e)
	u.bytes += len(e.data)
}

// PopFile removes and returns the first file, which must exist. Data aliases the state.
func (u *SubtreeUpdate) PopFile() command.Entry {
	first := u.files[0]
	u.files = u.files[1:]
	return first.view()
}

// walk calls visit for e and the keys below it, parents first, until visit returns false. It reports
// whether it has visited all keys.
func (s *State) walk(e *entry, visit func(*entry) bool) bool {
	if e == nil {
		return true
	}
	more := visit(e)
	if more && e.children > 0 { // Elections and locked files have children, but are not directories.
		s.entries.prefix(childPrefix(e.path), func(_ string, child *entry) bool {
			more = child.path == "/" || s.walk(child, visit)
			return more
		})
	}
	return more
}

// CountKeys returns the number of keys at and below top, but stops counting at most.
func (s *State) CountKeys(top string, most int) (keys int) {
	s.walk(s.entry(top), func(*entry) bool {
		keys++
		return keys < most
	})
	return keys
}

// ReadSubtree returns all files at and below top. If principal may not read a key there, it returns
// only that key's path. The key is top, or its parent is readable, so its name is no secret.
func (s *State) ReadSubtree(principal, top string) (u SubtreeUpdate, denied string) {
	if !s.Allowed(principal, top, command.RightRead) {
		return SubtreeUpdate{}, top
	}
	rights := readRights{state: s, principal: principal}
	first := s.entry(top)
	u = SubtreeUpdate{Revision: s.revision, Epoch: s.epoch, Exists: first != nil}
	s.walk(first, func(e *entry) bool {
		// A key that names no list has the readers of its parent, which the walk has passed.
		if list := listName(e.acl, command.RightRead); list != "" && !rights.check(list) {
			u, denied = SubtreeUpdate{}, e.path
			return false
		}
		if !e.dir {
			u.add(e)
		}
		return true
	})
	return u, denied
}

// ReadSubtreeChanges returns what has changed at and below top after the revision since. events are
// all events there, from then up to the revision of s. They only say where to look, so all files are
// of one moment.
//
// ok is false if principal may not learn of an event. Skipping that event would be wrong, because it
// may be the deletion of a file that the reader has.
func (s *State) ReadSubtreeChanges(principal, top string, since uint64, events []Event) (u SubtreeUpdate, ok bool) {
	if !s.Allowed(principal, top, command.RightRead) {
		return SubtreeUpdate{}, false
	}
	rights := readRights{state: s, principal: principal}
	for i := range events {
		if !rights.check(events[i].reader) {
			return SubtreeUpdate{}, false
		}
	}
	u = SubtreeUpdate{Revision: s.revision, Epoch: s.epoch, OnlyChanges: true}
	for _, touched := range findTouchedPaths(top, events) {
		if list, _ := s.reader(touched.path); !rights.check(list) {
			return SubtreeUpdate{}, false
		}
		e := s.entry(touched.path)
		switch isFile := e != nil && !e.dir; {
		case isFile && e.revision > since:
			u.add(e)
		case !isFile && touched.deleted:
			u.Deleted = append(u.Deleted, touched.path)
		}
	}
	return u, true
}

// touchedPath is a path whose key may have changed.
type touchedPath struct {
	path    string
	deleted bool // a key at the path was deleted; there may be a new one
}

// findTouchedPaths returns each path at and below top that the events concern, once.
func findTouchedPaths(top string, events []Event) []touchedPath {
	all := make([]touchedPath, 0, len(events))
	lastParent := ""
	for i := range events {
		e := &events[i]
		all = append(all, touchedPath{path: e.Path, deleted: e.Kind == Deleted})
		// The parent may be a file, whose Stat changes with its children, without an event.
		changesParent := (e.Kind == Created || e.Kind == Deleted) && e.Path != top
		if parent := parentOf(e.Path); changesParent && parent != lastParent {
			all = append(all, touchedPath{path: parent})
			lastParent = parent
		}
	}
	slices.SortFunc(all, func(a, b touchedPath) int { return strings.Compare(a.path, b.path) })
	unique := all[:0]
	for _, touched := range all {
		if last := len(unique) - 1; last >= 0 && unique[last].path == touched.path {
			unique[last].deleted = unique[last].deleted || touched.deleted
		} else {
			unique = append(unique, touched)
		}
	}
	return unique
}

// readRights checks one principal's right to read many keys. Neighbouring keys mostly name the same
// access control list, which it then searches only once.
type readRights struct {
	state     *State
	principal string
	lastList  string
	listed    bool // principal is on lastList
}

// check reports whether the principal may read a key whose readers are on the named list.
func (r *readRights) check(list string) bool {
	if !r.state.guarded {
		return true
	}
	if list != r.lastList {
		r.lastList = list
		r.listed, _ = r.state.listed(list, r.principal)
	}
	return r.listed
}
