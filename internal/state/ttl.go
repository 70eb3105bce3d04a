package state

import (
	"encoding/binary"

	"github.com/chubbygo/chubby/internal/state/command"
)

// Files with a TTL. No such file may go before its TTL has passed, counted from the command that made it; somebody may pay twice
// else. The state machine has no clock, and a new cell leader does not know when a file was made. So the state counts the cell's
// time, in milliseconds, as cell leaders tell it (PassTime), while there are such files:
//
//   - A file has no end at first. The first PassTime whose leader had seen the file before it read its clock gives it one: the time
//     that this PassTime tells, and the TTL with a margin for clocks.
//   - A PassTime names files whose end has come, and they go. The state looks again: one that was made anew at such a path has
//     another end, or none yet.
//
// So a copy of a PassTime, or one that comes late, takes nothing away too early. Why a change of the cell leader does not either
// stands in argument.go.
//
// To write to a file does not move its end. While its lock is held it stays, and is looked at again after heldPause.

const (
	// heldPause is the time, in milliseconds, after which a file is looked at again whose lock was held at its end.
	heldPause = 10_000
	// timeMax bounds the cell's time, so that no sum with it is too large.
	timeMax = 1 << 60
)

// lasts is the cell's time that a file with such a TTL has at least. Two clocks that are each within 1 % of real time differ by no
// more than 1/49.5. The rest is for parts of milliseconds.
func lasts(ttl uint64) uint64 { return ttl + ttl/49 + 2 }

// ttl is the TTL that a file was created with, in milliseconds; 0 = it stays.
func (e *entry) ttl() uint64 {
	if e.ephemeral {
		return 0
	}
	return e.bound
}

// owner is the session that an entry goes with; 0 = none.
func (e *entry) owner() uint64 {
	if e.ephemeral {
		return e.bound
	}
	return 0
}

// Time is the cell's time, in milliseconds.
func (s *State) Time() uint64 { return s.time }

// Timed is the number of files with a TTL.
func (s *State) Timed() int { return s.ends.len() }

// Uncounted gives the instance of the oldest file with a TTL that has no end yet; 0 = each has one.
func (s *State) Uncounted() (instance uint64) {
	s.ending.prefix(key64(0), func(key, _ string) bool {
		instance = endInstance(key)
		return false
	})
	return instance
}

// Over gives the files whose end has come at the given time of the cell, for a PassTime: the first to end first, and no more than one
// command removes.
func (s *State) Over(time uint64) (paths []string) {
	size := 0
	s.ending.ascend(key64(1), func(key, path string) bool {
		if binary.BigEndian.Uint64([]byte(key)) > time {
			return false
		}
		paths, size = append(paths, path), size+len(path)
		return len(paths) < stepMax && size < stepBytes
	})
	return paths
}

// endKey sorts files by their ends, and those without one, which have 0, by their instances.
func endKey(end uint64, e *entry) string { return key128(end, e.instance) + e.path }

func endInstance(key string) uint64 { return binary.BigEndian.Uint64([]byte(key[8:])) }

// setEnd gives a file with a TTL an end, the first or another one.
func (m *Machine) setEnd(e *entry, end uint64) {
	if old, ok := m.w.ends.get(e.path); ok {
		m.w.ending.delete(endKey(old, e))
	}
	m.w.ends.set(e.path, end)
	m.w.ending.set(endKey(end, e), e.path)
}

// dropEnd forgets the end of a file that is going.
func (m *Machine) dropEnd(e *entry) {
	end, _ := m.w.ends.get(e.path)
	m.w.ends.delete(e.path)
	m.w.ending.delete(endKey(end, e))
}

func (m *Machine) passTime(c *command.Command) command.Result {
	switch {
	case c.Term != m.w.term:
		return refuse(command.Void)
	case m.w.level < levelTTL || c.Time > timeMax:
		return refuse(command.BadCommand)
	}
	m.w.time = max(m.w.time, c.Time)
	var made []string
	m.w.ending.prefix(key64(0), func(key, path string) bool {
		if endInstance(key) > c.Revision || len(made) == m.step {
			return false
		}
		made = append(made, path)
		return true
	})
	for _, path := range made {
		e := m.w.entry(path)
		m.setEnd(e, m.w.time+lasts(e.ttl()))
	}
	for _, path := range c.Paths {
		end, ok := m.w.ends.get(path)
		switch {
		case !ok || end == 0 || end > m.w.time:
		case m.heldWithin(path, false):
			m.setEnd(m.w.entry(path), m.w.time+heldPause)
		default:
			m.remove(m.w.entry(path))
		}
	}
	return command.Result{}
}
