package state

import "github.com/chubbygo/chubby/internal/state/command"

// This file lets the paths of elections nest. Users name one election "/orders" and another
// "/orders/shard-1", and campaign for them in any order. The first needs a file at "/orders", and
// the second needs a directory there. Two rules allow both:
//
//   - A permanent file whose lock was ever granted may have entries below it. It stays a file: it
//     has contents, and its Stat.Dir is false. Like a directory it can be listed, and cannot be
//     deleted while it has children.
//   - Winning a campaign at a permanent directory turns the directory into such a file. Its
//     children stay.
//
// In no other case do a file and a directory turn into each other, so a mistyped path still fails.
// A lock without a value needs no entry, so it never conflicts with one. The rules have these
// exceptions:
//
//   - An ephemeral file has no children. It shows that its owner is alive, and children would make
//     it outlive the owner.
//   - A file with a TTL has no children, which would make it outlive the TTL.
//   - An ephemeral directory gets no contents, because it would become an ephemeral file with
//     children.
//   - /acl never changes its kind, because ACLs are checked only while it is a directory.
//
// An absent path takes its rights from the nearest ancestor, file or directory. A new entry takes
// its parent's ACL names.

// canHaveChildren reports whether entries may exist below e.
func (s *State) canHaveChildren(e *entry) bool {
	return e.dir || s.level >= levelNests && e.lockGen != 0 && !e.ephemeral && e.ttl() == 0 && e.path != aclDir
}

// checkPublishable returns OK if the grant of a lock can write its value at path. e is the entry at
// path, or nil.
func (m *Machine) checkPublishable(e *entry, path string) command.Code {
	if m.w.level >= levelNests && e != nil && e.dir && !e.ephemeral && path != aclDir {
		return command.OK
	}
	return m.writable(e, path)
}
