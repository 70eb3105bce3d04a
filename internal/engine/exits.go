package engine

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/node/mirror"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/transport/lifeline"
)

// exits has what a node has lately learned of the ends of replicas without Join; see mirror/strike.go. It outlives
// incarnations. A new entry replaces the oldest one, whose loss only costs time.
type exits struct {
	sync.Mutex
	servers [2 * rule.VotersMax]raft.ServerID
	exits   [2 * rule.VotersMax]mirror.Exit
	count   int
}

func (e *exits) note(server raft.ServerID, exit mirror.Exit) {
	e.Lock()
	defer e.Unlock()
	at := e.count % len(e.servers)
	e.servers[at], e.exits[at], e.count = server, exit, e.count+1
}

func (e *exits) find(server raft.ServerID) (exit mirror.Exit, ok bool) {
	e.Lock()
	defer e.Unlock()
	for i, id := range e.servers {
		if id == server {
			return e.exits[i], true
		}
	}
	return exit, false
}

func (r mirrorReplica) ExitOf(server string) mirror.Exit {
	if exit, ok := r.in.engine.exits.find(raft.ServerID(server)); ok {
		return exit
	}
	return mirror.Exit{Stamp: r.in.Transport.Machine().ReadMark(r.in.config.Cell, server)}
}

func (r mirrorReplica) GiveUp() {
	r.in.isLastVoter.Store(true)
	r.in.Life.Fail(fault.RestartableError{Err: fmt.Errorf("%w: all other voters have exited", fault.ErrNoQuorum), Cure: "restart the process"})
}

// stamps is what the proofs of an incarnation's exit say.
type stamps struct {
	sync.Mutex
	last    atomic.Uint64 // 0 before raft runs, and after it has ended
	mark    lifeline.Mark // may be nil
	markErr error         // why there is no mark
}

// beginStamps lets others prove the exit of this incarnation. Raft does not run yet.
func (n *Incarnation) beginStamps() {
	if n.headLease == nil || n.headLease.Announce == nil {
		return
	}
	mark, err := n.Transport.Machine().NewMark(n.config.Cell, string(n.Server))
	n.stamps.Lock()
	n.stamps.mark, n.stamps.markErr = mark, err
	n.stamps.last.Store(leadership.FirstStamp)
	n.stamps.Unlock()
	n.announce(leadership.FirstStamp)
}

// MarkError returns why the next process on this machine could not prove the exit of this one, although it would
// need that proof. Otherwise it returns nil.
func (n *Incarnation) MarkError() error {
	n.stamps.Lock()
	defer n.stamps.Unlock()
	return n.stamps.markErr
}

// announce reports whether every later proof of this incarnation's exit will carry the stamp, or a greater one.
func (n *Incarnation) announce(stamp uint64) bool {
	s := &n.stamps
	s.Lock()
	defer s.Unlock()
	if last := s.last.Load(); last == 0 || stamp < last { // The caller's term is over.
		return false
	}
	if s.last.Store(stamp); s.mark != nil {
		s.mark.Set(stamp)
	}
	// A node that a test has killed runs on for a moment, but its lifelines take nothing more.
	return n.engine.Lifelines.SetStamp(stamp) && !n.config.Hooks.Abrupt.Load()
}

// endStamps is called when the incarnation's goroutines have ended. Only the last voter counts as exited from then on,
// and only if its program has released every lock.
func (n *Incarnation) endStamps(isLastVoter, hasUnlocked bool) {
	s := &n.stamps
	s.Lock()
	defer s.Unlock()
	exit := mirror.Exit{Stamp: s.last.Swap(0)}
	if !hasUnlocked {
		exit = mirror.Exit{KeepsLock: true}
	}
	if isLastVoter {
		n.engine.exits.note(n.Server, exit)
	}
	if s.mark != nil {
		s.mark.End(isLastVoter && hasUnlocked) // The program may exit because it has lost its locks.
	}
}
