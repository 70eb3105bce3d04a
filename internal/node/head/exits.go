package head

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/transport/lifeline"
)

// This file makes and keeps the proofs of exits; see steps 12 and 16 of the argument.

// exit is what a replica knows of the end of a voter.
type exit struct {
	server    string
	stamp     uint64 // of a proof; 0 without one
	keepsLock bool   // the voter has given up, but its program has not released every lock in time
}

// Exits has the exits that a node has lately learned of. It outlives incarnations. A new entry replaces the oldest one,
// whose loss only costs time. The zero value is empty.
type Exits struct {
	mu    sync.Mutex
	last  [2 * rule.VotersMax]exit
	count int
}

func (e *Exits) note(x exit) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.last[e.count%len(e.last)], e.count = x, e.count+1
}

func (e *Exits) find(server string) (exit, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.last[:], func(x exit) bool { return x.server == server })
	return e.last[max(i, 0)], i >= 0
}

func (k *Keeper) exitOf(server string) exit {
	if x, ok := k.config.Lease.exits.find(server); ok {
		return x
	}
	return exit{stamp: k.replica.ReadMark(server)}
}

// NoteProof takes the stamp with which the lifeline of a member has ended. l may be nil.
func (l *Lease) NoteProof(server raft.ServerID, stamp uint64) {
	if l != nil && stamp != 0 {
		l.exits.note(exit{server: string(server), stamp: stamp})
		life.Wake(l.due)
	}
}

// stamps is what the proofs of an incarnation's exit say.
type stamps struct {
	setOnLifelines func(uint64) bool // nil without ReleaseOnCrash
	last           atomic.Uint64     // 0 before raft runs, and after it has ended

	sync.Mutex
	server  string
	mark    lifeline.Mark // may be nil
	markErr error         // why there is no mark
}

func (l *Lease) hasStamps() bool { return l != nil && l.stamps.setOnLifelines != nil }

// BeginStamps lets others prove the exit of this incarnation. Raft does not run yet. l may be nil.
func (l *Lease) BeginStamps(machine lifeline.Machine, cell string, server raft.ServerID) {
	if !l.hasStamps() {
		return
	}
	s := &l.stamps
	mark, err := machine.NewMark(cell, string(server))
	s.Lock()
	s.server, s.mark, s.markErr = string(server), mark, err
	s.last.Store(firstStamp)
	s.Unlock()
	l.announce(firstStamp)
}

// MarkError returns why the next process on this machine could not prove the exit of this one, or nil. l may be nil.
func (l *Lease) MarkError() error {
	if l == nil {
		return nil
	}
	l.stamps.Lock()
	defer l.stamps.Unlock()
	return l.stamps.markErr
}

// announce reports whether every later proof of this incarnation's exit will carry the stamp, or a greater one.
func (l *Lease) announce(stamp uint64) bool {
	s := &l.stamps
	s.Lock()
	defer s.Unlock()
	if last := s.last.Load(); last == 0 || stamp < last { // The caller's term is over.
		return false
	}
	if s.last.Store(stamp); s.mark != nil {
		s.mark.Set(stamp)
	}
	return s.setOnLifelines(stamp)
}

// IsLastVoter reports whether the incarnation has given up, because all other voters have exited. l may be nil.
func (l *Lease) IsLastVoter() bool { return l != nil && l.isLastVoter.Load() }

// EndStamps is called when the incarnation's goroutines have ended. Only the last voter counts as exited from then on,
// and only if its program has released every lock. l may be nil.
func (l *Lease) EndStamps(isLastVoter, hasUnlocked bool) {
	if l == nil {
		return
	}
	s := &l.stamps
	s.Lock()
	defer s.Unlock()
	own := exit{server: s.server, stamp: s.last.Swap(0)}
	if !hasUnlocked {
		own.stamp, own.keepsLock = 0, true
	}
	if isLastVoter {
		l.exits.note(own)
	}
	if s.mark != nil {
		s.mark.End(isLastVoter && hasUnlocked) // The program may exit because it has lost its locks.
	}
}
