package state

import (
	"slices"

	"github.com/chubbygo/chubby/internal/state/command"
)

// How a session with very many ephemeral entries ends. While one command is executed the whole cell stands still, so no
// command may take longer the more a session has. The end of a session frees all its locks and places in queues at once.
// Its ephemeral entries and handles go with it too, if they are few. Of a session that has many, all of them stay behind as
// leftovers, which go in steps that the cell leader proposes (ClearLeftovers).
//
// Until its turn comes a leftover is there like any other entry, as if its session had lived a moment longer: it can be
// read, it is listed and counted, and its Deleted event is yet to come. But nobody may write into what is about to vanish,
// and nobody who knows that the session has ended, because he got its lock, may find its entry in his way. So a command
// that can change what is at a path removes what is left over there before anything else, and finds it gone.
//
// What a command does to leftovers lies within what it Writes, so the client cache needs to know nothing of them: whoever
// caches one has dropped it before the command is proposed.
//
// Which sessions have left something follows from the entries and handles, whose session does not live.

// stepMax is how many ephemeral entries and handles one command removes: with their sessions, or as leftovers.
const stepMax = 1000

// stepBytes bounds the paths that one ClearLeftovers names.
const stepBytes = 256 << 10

// ownings counts the ephemeral entries and handles of a session, by its key; what is above limit is limit and one.
func (s *State) ownings(key string, limit int) int {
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

// Leftovers gives the paths of the next leftovers for a ClearLeftovers, or nil.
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

// Together tells how many of the sessions, from the first on, one command may end: several as long as they have few locks
// and places in queues, and always one.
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
	return command.Result{} // execute has removed what is left over at the paths that the command touches
}

// reap removes what sessions that have ended left at path: their handles, and the entry, if nothing else keeps it.
func (m *Machine) reap(path string) {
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

// disown notes that a session has the entry at path no longer.
func (m *Machine) disown(session uint64, path string) {
	m.w.ephemerals.delete(key64(session) + path)
	m.left(session)
}

// left notes that a session has less than before: one that has ended may have nothing left.
func (m *Machine) left(session uint64) {
	if m.w.leaving.len() == 0 {
		return
	}
	if key := key64(session); m.w.leaving.has(key) && m.w.ownings(key, 0) == 0 {
		m.w.leaving.delete(key)
	}
}
