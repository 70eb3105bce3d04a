package session

import (
	"time"

	"github.com/chubbygo/chubby/internal/session/holder"
)

// A lock returns when its session survives a jeopardy. A program that has seen the lock's context end
// may take the lock for gone, and then blocks everybody. This file only detects that. It releases
// nothing, because other programs rely on a lock that returns.
//
// A holder that never asked for the context is not suspected: it has seen no loss, and may protect
// each write with its fencing token.

// ForgottenAfter is how long a program has to release a lock that has returned, or to ask for its
// new context, before the Listener is told.
const ForgottenAfter = 30 * time.Second

// isForgottenLocked reports whether the lock has returned, and the program has asked for its old
// context but not for a new one. A retired lock gets no new context, and has a caller that releases it.
func (l *Lock) isForgottenLocked() bool {
	return l.asked && l.retired == nil && l.ctx.Err() != nil && l.goneReason == nil && l.session.mu.lease.State() == holder.Active
}

// reportForgottenLocks tells the Listener of the forgotten locks, once after each jeopardy. The keeper
// calls it whenever it checks the leases, so it needs no timer.
func (s *Session) reportForgottenLocks(now time.Duration) {
	var forgotten []*Lock
	s.mu.Lock()
	if s.mu.reportDue && now-s.mu.resumedAt >= ForgottenAfter {
		s.mu.reportDue = false
		for l := range s.mu.lease.Locks() {
			if l.isForgottenLocked() {
				forgotten = append(forgotten, l)
			}
		}
	}
	s.mu.Unlock()
	for _, l := range forgotten {
		s.set.cfg.Listener.LockChanged(l, Forgotten)
	}
}

// NoteWait records that a call of this session begins to wait for the lock at path.
func (s *Session) NoteWait(path string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.mu.lostLeaderships[path]; l != nil {
		l.awaited = true
	}
}

// StuckFor returns the time since a leadership has returned, if it is forgotten and its own session
// has begun to wait in the election after the loss. Otherwise it returns 0. The wait need not last,
// because a loop may campaign with a timeout.
func (l *Lock) StuckFor() time.Duration {
	s := l.session
	now := s.set.cfg.Clock.Boot()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !l.awaited || !l.isForgottenLocked() {
		return 0
	}
	return max(now-s.mu.resumedAt, 0)
}

// LostLeaderships returns the leaderships whose contexts a jeopardy has ended, and that have neither
// gone nor got a new context since.
func (s *Session) LostLeaderships() (list []*Lock) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.mu.lostLeaderships {
		list = append(list, l)
	}
	return list
}

// noteLossLocked records that a jeopardy has ended the lock's context.
func (l *Lock) noteLossLocked() {
	if !l.election {
		return
	}
	s := l.session
	if s.mu.lostLeaderships == nil {
		s.mu.lostLeaderships = make(map[string]*Lock)
	}
	s.mu.lostLeaderships[l.path] = l
}

// clearLossLocked is called when the lock gets a new context, or is gone.
func (l *Lock) clearLossLocked() {
	l.asked, l.awaited = false, false
	if lost := l.session.mu.lostLeaderships; lost[l.path] == l {
		delete(lost, l.path)
	}
}
