package state

import (
	"math"

	"github.com/chubbygo/chubby/internal/state/command"
)

// ListsAt gives the files of the lists that count at path, a canonical one: for reading, writing and changing the names, "" where none
// is named. The last is the directory of all lists.
func (s *State) ListsAt(path string) (files [4]string) {
	for i, right := range []command.Right{command.RightRead, command.RightWrite, command.RightChange} {
		for at := path; files[i] == ""; at = parentOf(at) {
			if e := s.entry(at); e != nil {
				if name := listName(e.acl, right); name != "" {
					files[i] = aclDir + "/" + name
				}
			}
			if at == "/" {
				break
			}
		}
	}
	files[3] = aclDir
	return files
}

// Lists reports whether the contents of a list name principal, and whether they name anybody, as members of this release read them.
func Lists(data []byte, principal string) (listed, anybody bool) {
	return (&State{level: math.MaxUint32}).lists(data, principal)
}
