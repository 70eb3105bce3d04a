package state

import (
	"encoding/binary"

	"github.com/chubbygo/chubby/internal/state/command"
)

// This file implements files with a TTL. Such a file must not be removed before its TTL has passed,
// counted from the command that created it; otherwise a user might, for example, pay twice. The
// state machine has no clock, and a new Raft leader does not know when a file was created. So while
// such files exist, the state keeps the cell's time in milliseconds, which Raft leaders advance
// with PassTime commands:
//
//   - A new file has no end time. It gets one from the first PassTime whose leader had seen the
//     file before reading its clock. The end time is the time in that PassTime, plus the TTL, plus
//     a margin for clock drift.
//   - A PassTime names the files whose end time has come, and removes them. The state machine
//     checks each file again, because a file that was recreated at the same path has another end
//     time, or none yet.
//
// So a duplicate or late PassTime removes nothing too early. argument.go shows that a change of the
// Raft leader does not either.
//
// Writing to a file does not change its end time. A file whose lock is held stays, and is checked
// again after lockedFileDelay.

const (
	// lockedFileDelay is how much longer, in milliseconds, a file with a TTL stays if its lock is
	// held at its end time.
	lockedFileDelay = 10_000
	// cellTimeMax limits the cell's time, so that adding a TTL to it cannot overflow.
	cellTimeMax = 1 << 60
)

// ttlWithMargin returns how much of the cell's time a file with the given TTL must last. Two clocks
// that are each within 1 % of real time differ by at most 1/49.5. The last term covers rounding to
// milliseconds.
func ttlWithMargin(ttl uint64) uint64 { return ttl + ttl/49 + 2 }

// ttl returns the TTL that the file was created with, in milliseconds, or 0 if it has none.
func (e *entry) ttl() uint64 {
	if e.ephemeral {
		return 0
	}
	return e.bound
}

// owner returns the session that owns the ephemeral entry, or 0 if no session does.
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

// Uncounted returns the instance of the oldest file with a TTL that has no end time yet, or 0 if
// there is no such file.
func (s *State) Uncounted() (instance uint64) {
	s.ending.prefix(key64(0), func(key, _ string) bool {
		instance = instanceInEndTimeKey(key)
		return false
	})
	return instance
}

// Over returns the paths of the files that have expired at the given time of the cell, for a
// PassTime command. The earliest come first, and there are at most as many as one command removes.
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

// endTimeKey returns the key of a file in State.ending. Keys sort by end time and then by instance.
// Files without an end time have 0, and come first.
func endTimeKey(end uint64, e *entry) string { return key128(end, e.instance) + e.path }

func instanceInEndTimeKey(key string) uint64 { return binary.BigEndian.Uint64([]byte(key[8:])) }

// setEndTime sets or replaces the time at which a file with a TTL expires.
func (m *Machine) setEndTime(e *entry, end uint64) {
	if old, ok := m.w.ends.get(e.path); ok {
		m.w.ending.delete(endTimeKey(old, e))
	}
	m.w.ends.set(e.path, end)
	m.w.ending.set(endTimeKey(end, e), e.path)
}

// dropEndTime forgets the end time of a file with a TTL that is being removed.
func (m *Machine) dropEndTime(e *entry) {
	end, _ := m.w.ends.get(e.path)
	m.w.ends.delete(e.path)
	m.w.ending.delete(endTimeKey(end, e))
}

func (m *Machine) passTime(c *command.Command) command.Result {
	switch {
	case c.Term != m.w.term:
		return refuse(command.Void)
	case m.w.level < levelTTL || c.Time > cellTimeMax:
		return refuse(command.BadCommand)
	}
	m.w.time = max(m.w.time, c.Time)
	var uncounted []string
	m.w.ending.prefix(key64(0), func(key, path string) bool {
		if instanceInEndTimeKey(key) > c.Revision || len(uncounted) == m.step {
			return false
		}
		uncounted = append(uncounted, path)
		return true
	})
	for _, path := range uncounted {
		e := m.w.entry(path)
		m.setEndTime(e, m.w.time+ttlWithMargin(e.ttl()))
	}
	for _, path := range c.Paths {
		end, ok := m.w.ends.get(path)
		switch {
		case !ok || end == 0 || end > m.w.time:
		case m.heldWithin(path, false):
			m.setEndTime(m.w.entry(path), m.w.time+lockedFileDelay)
		default:
			m.remove(m.w.entry(path))
		}
	}
	return command.Result{}
}
