package state

import "github.com/chubbygo/chubby/internal/state/command"

// Names that nest. People name an election "/orders" and those of its parts "/orders/shard-1", and campaign for them in any
// order. The first is to have a file at its path, the others want a directory there. So that neither is in the other's way:
//
//   - Below a permanent file whose lock was ever granted there can be other entries. It stays a file: it has contents, and
//     its Stat.Dir is false. Like a directory it can be listed, and cannot be deleted while it has children.
//   - A campaign that is won at a permanent directory makes it such a file, and what is below it stays.
//
// Nothing else changes, so a plain file and a directory still do not turn into each other by a mistyped path. A lock without
// a value needs no entry, and never was in anybody's way. What cannot be:
//
//   - An ephemeral file has nothing below it. It tells that somebody is there, and would have to stay without them.
//   - A file with a TTL has nothing below it: it would have to stay longer.
//   - An ephemeral directory gets no contents, for the same reason.
//   - /acl is a directory or it is not: that decides whether ACLs are checked.
//
// An absent path takes its rights from the nearest ancestor, whatever that is, and a new entry takes its parent's ACL names.

// nests reports whether there can be entries below e.
func (s *State) nests(e *entry) bool {
	return e.dir || s.level >= levelNests && e.lockGen != 0 && !e.ephemeral && e.ttl() == 0 && e.path != aclDir
}

// publishable tells whether a grant can write its value at path, where e is.
func (m *Machine) publishable(e *entry, path string) command.Code {
	if m.w.level >= levelNests && e != nil && e.dir && !e.ephemeral && path != aclDir {
		return command.OK
	}
	return m.writable(e, path)
}
