package state

import "github.com/chubbygo/chubby/internal/state/index"

// The index in front of the tree has the record of each path as it is in the newest state, or in one that is about to be
// published. Every state since the one that Indexed returned shares it. internal/state/index/argument.go says why reads through it are right.

// Indexed returns s with an index of this kind in front of its tree, nil index for index.None. It reads all of s. One
// Machine at a time may go on from what it returns.
func (s *State) Indexed(k index.Kind) *State {
	c := *s
	if c.hint = index.New[*entry](k); c.hint != nil {
		c.entries.all(func(_ string, e *entry) bool {
			c.hint.Store(e.path, e)
			return true
		})
	}
	return &c
}

// find is entry by way of the index.
func (s *State) find(path string) *entry {
	if s.hint != nil {
		if e, ok := s.hint.Load(path); ok && e.revision <= s.revision {
			return e
		}
	}
	return s.entry(path)
}

// markChanged notes that the record at path is not what it was in the last published state.
func (m *Machine) markChanged(path string) {
	if m.w.hint != nil {
		m.changedPaths = append(m.changedPaths, path)
	}
}

// reindex brings the index up to what is about to be published. What a Txn took back is looked up like the rest.
func (m *Machine) reindex() {
	for _, path := range m.changedPaths {
		if e := m.w.entry(path); e != nil {
			m.w.hint.Store(path, e)
		} else {
			m.w.hint.Delete(path)
		}
	}
	clear(m.changedPaths)
	m.changedPaths = m.changedPaths[:0]
}
