package state

import "strings"

// Locked calls f for each held or awaited lock at and below top, in the order of their paths, until
// f returns false. It skips the paths up to and including after.
func (s *State) Locked(top, after string, f func(path string) bool) {
	visitLocks(&s.locks, top, after, func(path string, l *lock) bool { return l.holders == 0 && l.waiters == 0 || f(path) })
}

// Delayed is like Locked, for the locks whose lock-delay is running.
func (s *State) Delayed(top, after string, f func(path string) bool) {
	visitLocks(&s.delays, top, after, func(path string, _ *lock) bool { return f(path) })
}

func visitLocks(locks *omap[*lock], top, after string, visit func(path string, l *lock) bool) {
	below := top + "/"
	if top == "/" {
		below = top
	} else if l, ok := locks.get(top); ok && after < top && !visit(top, l) {
		return
	}
	from := below
	if after >= below {
		from = after + "\x00" // the next possible key, since no path has a NUL
	}
	locks.ascend(from, func(path string, l *lock) bool { return strings.HasPrefix(path, below) && visit(path, l) })
}

// Ahead returns how many calls wait for the lock at path ahead of the session's call with the
// number seq. If that call does not wait, it returns the number of all waiters.
func (s *State) Ahead(path string, session, seq uint64) int {
	l, ok := s.locks.get(path)
	if !ok {
		return 0
	}
	own, waits := s.owners.get(key128(session, seq))
	if !waits || own.held() || own.path != path {
		return l.waiters
	}
	ahead := 0
	s.waiters.prefix(path+"\x00", func(_ string, o *owner) bool {
		if o == own || o.ticket >= own.ticket {
			return false
		}
		ahead++
		return true
	})
	return ahead
}

// WaitersOf returns how many calls of one session wait for the lock at path.
func (s *State) WaitersOf(path string, session uint64) (n int) {
	s.waiters.prefix(path+"\x00", func(_ string, o *owner) bool {
		if o.session == session {
			n++
		}
		return true
	})
	return n
}
