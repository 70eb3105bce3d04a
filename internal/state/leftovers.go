package state

import (
	"slices"

	"github.com/chubbygo/chubby/internal/state/command"
)

// This file ends sessions that have very many ephemeral entries. The whole cell waits while a
// command is executed, so the time of a command must not grow with the size of a session. The end
// of a session frees all its locks and places in queues at once. It also removes the session's
// ephemeral entries and handles, if they are few. If they are many, all of them remain as
// leftovers. The Raft leader then removes the leftovers in steps (ClearLeftovers).
//
// Until it is removed, a leftover is an ordinary entry, as if its session had lived a moment
// longer: it can be read, it is listed and counted, and its Deleted event has not been sent. But no
// client may write into an entry that is about to vanish. And a client that got the lock of the
// ended session must not find that session's entry in its way. So a command that can change a path
// first removes the leftovers at that path.
//
// A command removes leftovers only at the paths that Command.Writes reports. So client caches need
// not know about leftovers: they have dropped these paths before the command is proposed.
//
// The set of sessions with leftovers can be derived from the state: their entries or handles exist,
// and the sessions do not.

// stepMax is the most ephemeral entries and handles that one command removes, either with their
// sessions or as leftovers.
const stepMax = 1000

// stepBytes limits the total length of the paths in one ClearLeftovers or PassTime command.
const stepBytes = 256 << 10

// countOwned counts the ephemeral entries and handles of the session with the given key. It stops
// counting at limit+1.
func (s *State) countOwned(key string, limit int) int {
	n := 0
	s.ephemerals.prefix(key, func(string, string) bool {
		n++
		return n <= limit
	})
	if n <= limit {
		s.opens.prefix(key, func(string, *open) bool {
			n++
			return n <= limit
		})
	}
	return n
}

// Leftovers returns the paths for the next ClearLeftovers command, or nil if there are no
// leftovers.
func (s *State) Leftovers() []string {
	var paths []string
	size := 0
	add := func(path string) bool {
		paths, size = append(paths, path), size+len(path)
		return len(paths) < stepMax && size < stepBytes
	}
	s.leaving.all(func(key string, _ struct{}) bool {
		more := true
		s.ephemerals.prefix(key, func(_ string, path string) bool {
			more = add(path)
			return more
		})
		if more {
			s.opens.prefix(key, func(_ string, o *open) bool {
				more = add(o.path)
				return more
			})
		}
		return more
	})
	slices.Sort(paths)
	return slices.Compact(paths)
}

// Together returns how many of the sessions, from the first on, one command may end. It takes
// sessions as long as their locks and places in queues total at most stepMax, and always takes the
// first.
func (s *State) Together(ids []uint64) int {
	n := 0
	for i, id := range ids {
		s.owners.prefix(key64(id), func(string, *owner) bool {
			n++
			return n <= stepMax
		})
		if n > stepMax && i > 0 {
			return i
		}
	}
	return len(ids)
}

func (m *Machine) clearLeftovers(c *command.Command) command.Result {
	if m.w.level < levelSteps {
		return refuse(command.BadCommand)
	}
	// Machine.execute has already removed the leftovers at the command's paths.
	return command.Result{}
}

// removeLeftovers removes the handles that ended sessions left at path, and then the ephemeral
// entry there if nothing else keeps it.
func (m *Machine) removeLeftovers(path string) {
	e := m.w.entry(path)
	if e == nil || !e.ephemeral {
		return
	}
	var left []*open
	m.w.openers.prefix(path+"\x00", func(_ string, o *open) bool {
		if m.w.leaving.has(key64(o.session)) {
			left = append(left, o)
		}
		return true
	})
	if len(left) == 0 && (e.owner() == 0 || !m.w.leaving.has(key64(e.owner()))) {
		return
	}
	for _, o := range left {
		m.dropOpen(o)
	}
	m.dropEphemerals([]*entry{e})
}

// disownEntry records that the session no longer owns the ephemeral entry at path.
func (m *Machine) disownEntry(session uint64, path string) {
	m.w.ephemerals.delete(key64(session) + path)
	m.forgetIfNoLeftovers(session)
}

// forgetIfNoLeftovers removes an ended session from State.leaving once its last ephemeral entry and
// handle are gone.
func (m *Machine) forgetIfNoLeftovers(session uint64) {
	if m.w.leaving.len() == 0 {
		return
	}
	if key := key64(session); m.w.leaving.has(key) && m.w.countOwned(key, 0) == 0 {
		m.w.leaving.delete(key)
	}
}
