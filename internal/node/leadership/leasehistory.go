package leadership

import (
	"context"
	"encoding/binary"
	"maps"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// leaseHistoryRetention is how long a node keeps the tally of its last term, and the news of an
// eviction. After a longer time without a leader, leases are full.
const leaseHistoryRetention = 15 * time.Second

// LeaseHistory is what a node remembers from one term to the next, so that an election renews no
// lease. It is only in memory. The zero value is empty. It is safe for concurrent use.
type LeaseHistory struct {
	mu        sync.Mutex
	newest    uint64               // the last term that NoteTerm was told
	previous  uint64               // the term of the applied entry before the first one of newest
	led       *leaseTracker        // of the last term that this node has led; may be nil
	evictedAt map[uint64]time.Time // when a leader last said that it evicts a session
}

// NoteTerm is called before the first entry of a term is applied. previous is the term of the last
// entry that the state includes.
func (l *LeaseHistory) NoteTerm(previous, term uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.previous, l.newest = previous, term
}

// beginTally records that s counts from now on. It returns the term before that of s, or 0 if that
// is not known, and that term's tracker if this node has led it.
func (l *LeaseHistory) beginTally(s *leaseTracker) (previous uint64, own *leaseTracker) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.newest == s.term.number {
		previous = l.previous
	}
	if l.led != nil && l.led.term.number == previous {
		own = l.led
	}
	l.led = s
	return previous, own
}

// dropTally frees the memory of a tracker that no successor needs any more.
func (l *LeaseHistory) dropTally(s *leaseTracker) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.led == s {
		l.led = nil
	}
}

// AnswerTally closes the term that question names and returns its tally, or nothing if this node
// has not led that term lately.
func (l *LeaseHistory) AnswerTally(ctx context.Context, question []byte) ([]byte, error) {
	if len(question) != 8 {
		return nil, wire.ErrMessage
	}
	l.mu.Lock()
	s := l.led
	l.mu.Unlock()
	if s == nil || s.term.number != binary.LittleEndian.Uint64(question) {
		return nil, nil
	}
	tally, err := s.closeAndTally(ctx)
	if err != nil {
		return nil, err
	}
	tally.Trim()
	return wire.Encode(nil, &tally), nil
}

// AnswerEvicted records the session that a leader's message names as evicted.
func (l *LeaseHistory) AnswerEvicted(message []byte) ([]byte, error) {
	if len(message) != 8 {
		return nil, wire.ErrMessage
	}
	l.noteEviction(binary.LittleEndian.Uint64(message))
	return nil, nil
}

func (l *LeaseHistory) noteEviction(session uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.evictedAt == nil {
		l.evictedAt = make(map[uint64]time.Time)
	}
	maps.DeleteFunc(l.evictedAt, func(_ uint64, at time.Time) bool { return time.Since(at) > leaseHistoryRetention })
	l.evictedAt[session] = time.Now()
}

// recentEvictions returns the sessions that a leader was evicting lately.
func (l *LeaseHistory) recentEvictions() (sessions []uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, at := range l.evictedAt {
		if time.Since(at) <= leaseHistoryRetention {
			sessions = append(sessions, id)
		}
	}
	return sessions
}
