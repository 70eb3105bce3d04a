package server

import (
	"fmt"
	"slices"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
)

// untrackSession stops sending the events of a session to c. The caller holds g.mu.
func (g *Clients) untrackSession(c *clientConn, id uint64) {
	delete(c.trackedSessions, id)
	list := g.mu.sessions[id]
	if i := slices.Index(list, c); i >= 0 {
		list = slices.Concat(list[:i], list[i+1:])
	}
	if len(list) == 0 {
		delete(g.mu.sessions, id)
	} else {
		g.mu.sessions[id] = list
	}
}

// trackSessions subscribes the client to the events of the given sessions. It must be called before
// a command is proposed: the command is then applied on this node after the subscription, so the
// client misses none of its events.
//
// It skips sessions that have ended. A delayed KeepAlive or a retried command may name such a
// session, and no later event would remove it from the tables.
func (c *clientConn) trackSessions(ids ...uint64) error {
	g := c.clients
	g.mu.RLock()
	untracked := slices.ContainsFunc(ids, func(id uint64) bool { return !c.trackedSessions[id] })
	g.mu.RUnlock()
	if !untracked {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, here := g.mu.conns[c]; !here {
		return fault.ErrClosed
	}
	// If this node does not know a session yet, checkOpenedSession checks its owner later. No
	// session escapes both checks: the state has the session before checkOpenedSession runs, and
	// that function needs g.mu. In the same way, either root shows that a session has ended, or
	// pushSessionEnded finds the entry that is added here.
	root := c.node.Root()
	for _, id := range ids {
		if v, ok := root.Session(id); ok && v.Principal != c.checker.principal {
			return fmt.Errorf("%w: session %d is not %q's", fault.ErrPermission, id, c.checker.principal)
		}
	}
	for _, id := range ids {
		if c.trackedSessions[id] || member.IsSessionOver(root, id) {
			continue
		}
		if len(c.trackedSessions) >= maxClientSessions {
			return errTooManySessions
		}
		c.trackedSessions[id] = true
		g.mu.sessions[id] = append(g.mu.sessions[id], c)
	}
	return nil
}

// EventsApplied sends clients the events of their sessions and lock requests. The fsm calls it after
// each batch. It never blocks.
func (g *Clients) EventsApplied(events []state.Event) {
	// Even this check needs g.mu: trackSessions may have read the previous state, and be about to
	// add the first entry.
	g.mu.RLock()
	idle := len(g.mu.sessions) == 0
	g.mu.RUnlock()
	if idle {
		return
	}
	// Handle the sessions first. The locks of an ended session were released with it, and the
	// client must learn that the session ended, not that single locks were released.
	for i := range events {
		switch e := &events[i]; e.Kind {
		case state.SessionOpened:
			g.checkOpenedSession(e.Session)
		case state.SessionEnded:
			g.pushSessionEnded(e.Session)
		}
	}
	for i := range events {
		e := &events[i]
		o := wire.Owner{Session: e.Session, Seq: e.Seq, Generation: e.Generation}
		switch e.Kind {
		case state.LockAcquired:
			o.Kind = wire.OwnerGranted
		case state.LockRefused:
			o.Kind = wire.OwnerRefused
		case state.LockReleased:
			o.Kind = wire.OwnerReleased
		default:
			continue
		}
		for _, c := range g.connsTracking(e.Session) {
			c.stream.Push(wire.PushOwner, func(b []byte) []byte { return wire.Encode(b, &o) })
		}
	}
}

// Executed tells the clients of a session that its write only waits for the mirror. It never blocks.
func (g *Clients) Executed(e wire.Executed) {
	for _, c := range g.connsTracking(e.Session) {
		c.stream.Push(wire.PushExecuted, func(b []byte) []byte { return wire.Encode(b, &e) })
	}
}

// connsTracking returns the streams that track a session. The slice is never changed in place.
func (g *Clients) connsTracking(session uint64) []*clientConn {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.mu.sessions[session]
}

// checkOpenedSession checks the clients that began to track a session before this node knew it. The
// opening is the first event of a session, so a client that guessed the id of another principal's
// session receives nothing. If the session has already ended again, all clients stop tracking it,
// and its owner learns of the end from its next KeepAlive.
func (g *Clients) checkOpenedSession(session uint64) {
	conns := g.connsTracking(session)
	if len(conns) == 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range conns {
		g.untrackIfNotOwned(c, session, true)
	}
}

// untrackIfNotOwned makes c stop tracking a session that belongs to another principal. With
// unknownIsEnded it does the same for a session that is not in the state. The caller holds g.mu.
func (g *Clients) untrackIfNotOwned(c *clientConn, session uint64, unknownIsEnded bool) {
	v, ok := g.Member.Root().Session(session)
	foreign, ended := ok && v.Principal != c.checker.principal, !ok && unknownIsEnded
	if c.trackedSessions[session] && (foreign || ended) {
		g.untrackSession(c, session)
	}
}

// pushSessionEnded tells the clients that track a session that it has ended, and stops the
// tracking. The end is the last event of a session.
func (g *Clients) pushSessionEnded(session uint64) {
	conns := g.connsTracking(session)
	for _, c := range conns {
		c.stream.Push(wire.PushEnded, func(b []byte) []byte { return wire.Encode(b, new(session)) })
	}
	if len(conns) == 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range conns {
		g.untrackSession(c, session)
	}
}

// SnapshotInstalled is called by the fsm when a snapshot has replaced the state. Events were skipped, so
// SnapshotInstalled tells the clients to check their waiting lock requests themselves. It also stops tracking
// the sessions whose end was among the skipped events.
func (g *Clients) SnapshotInstalled() {
	g.mu.Lock()
	defer g.mu.Unlock()
	root := g.Member.Root()
	for c := range g.mu.conns {
		for id := range c.trackedSessions {
			g.untrackIfNotOwned(c, id, false)
		}
		if len(c.trackedSessions) > 0 {
			c.stream.Push(wire.PushReview, func(b []byte) []byte { return b })
		}
		for id := range c.trackedSessions {
			if member.IsSessionOver(root, id) {
				g.untrackSession(c, id)
			}
		}
	}
}
