package leadership

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/lease"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// leases is the cell leader's side of sessions and lock-delays: it counts leases, answers KeepAlives, and proposes the expiry
// of silent sessions, the end of lock-delays, and the end of grants that reached their MaxHold. Its decisions take effect through the log,
// and only in this term.
//
// The length of a lock-delay is in the replicated state (state.State.Delays). Its deadline is only here, in mu.delays, so a new leader
// counts the whole delay again.
//
// Deciding an expiry and answering a KeepAlive exclude each other: both happen under mu, a session is marked as ending
// before its expiry is offered, and none is marked while a KeepAlive for it is between receipt and answer. So a client is
// never told that its session lives by a leader that has begun to end it.
type leases struct {
	term   *Term
	ticked chan struct{} // cap 1: mu.now has moved

	mu struct {
		sync.Mutex
		started  bool
		now      time.Duration              // Clock.Mono at the last tick
		sessions lease.Queue[uint64]        // deadlines, Clock.Mono
		ending   map[uint64]bool            // expiry offered, outcome unknown
		inbox    map[uint64]int             // KeepAlives for a session received and not yet answered; no zeros
		evicted  map[uint64]bool            // sessions that are kept alive no longer; see evict.go
		delays   lease.Queue[state.DelayID] // when each lock-delay may end
		holds    lease.Queue[state.HoldID]  // when each MaxHold is over; only of those acknowledged in this term
	}
}

const (
	leaseTick    = 50 * time.Millisecond
	decisionsMax = 1000 // of one kind at one tick
)

// cellLease is how long the cell keeps a session that it heard from, or a holding with a MaxHold of l, counted from
// receipt. It is longer than what the client counts from sending, by more than two clocks can differ that are each within
// 1 %.
func cellLease(l time.Duration) time.Duration {
	return l + l/100 + max(l/10, 200*time.Millisecond)
}

func newLeases(t *Term) *leases {
	s := &leases{term: t, ticked: make(chan struct{}, 1)}
	s.mu.ending, s.mu.inbox, s.mu.evicted = make(map[uint64]bool), make(map[uint64]int), make(map[uint64]bool)
	return s
}

// start gives every session and every delay its full time from now: the last leader may have promised what this one
// never saw (Chubby §2.9).
func (s *leases) start() {
	n := s.term.node
	s.mu.Lock() // before the root: what is not in it happens after this, and counts from mu.now on
	defer s.mu.Unlock()
	now := n.Clock.Mono()
	s.mu.now, s.mu.started = now, true
	root := n.Root()
	for v := range root.Sessions() {
		s.mu.sessions.Set(v.ID, now+cellLease(millis(v.Lease)))
	}
	s.noteDelays(root, now)
}

// happened takes in what the state machine did, once that is readable.
func (s *leases) happened(root *state.State, events []state.Event) {
	now := s.term.node.Clock.Mono()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.started {
		return // start will find it in the state
	}
	now = s.counted(now)
	delayed := false
	for _, e := range events {
		switch e.Kind {
		case state.SessionOpened:
			if v, ok := root.Session(e.Session); ok {
				s.mu.sessions.Set(e.Session, now+cellLease(millis(v.Lease)))
			}
		case state.SessionEnded:
			s.mu.sessions.Remove(e.Session)
			delete(s.mu.evicted, e.Session)
		case state.LockReleased:
			s.mu.holds.Remove(state.HoldID{Path: e.Path, Generation: e.Generation, Session: e.Session, Seq: e.Seq})
		case state.LockDelayed:
			delayed = true
		}
	}
	if delayed { // once: a session that ends may leave thousands
		s.noteDelays(root, now)
	}
}

// noteDelays starts the clock of delays that are new. Called with mu held.
func (s *leases) noteDelays(root *state.State, now time.Duration) {
	for d := range root.Delays() {
		if _, known := s.mu.delays.Deadline(d.DelayID); !known {
			s.mu.delays.Set(d.DelayID, now+millis(d.Delay))
		}
	}
}

// tick keeps the clock that the deadlines are compared with, and takes out of it the time in which this node could not
// hear of its sessions. Its goroutine does nothing else: what run waits for, rounds and commits, is no such time.
//
// A late tick means that this process stood still, and with it perhaps the KeepAlives it should have answered. While the
// disk hangs they are refused. A leader that wakes from either must not end every session (etcd issue 15247).
func (s *leases) tick() {
	n := s.term.node
	ticks := make(chan struct{}, 1)
	for {
		wait := pace.Together(leaseTick)
		stop := n.Clock.AfterFunc(wait, func() { ticks <- struct{}{} }) // cap 1, one timer at a time
		select {
		case <-ticks:
		case <-s.term.ctx.Done():
			stop()
			return
		}
		s.mu.Lock()
		now := n.Clock.Mono() // under mu, so that no KeepAlive of after it is answered before it counts
		late := now - s.mu.now - wait
		if n.Stalled() {
			late = now - s.mu.now
		} else if now-s.mu.now <= 2*leaseTick {
			late = 0
		}
		s.mu.sessions.Shift(late)
		s.mu.delays.Shift(late)
		s.mu.holds.Shift(late)
		s.mu.now = now
		s.mu.Unlock()
		life.Wake(s.ticked)
	}
}

// counted gives the time from which a lease counts that begins at t. If this process stood still since the last tick, the next one
// moves every deadline by that time, also those that were set after it: they must not have it in them already, or a client
// that is heard once more before it dies keeps its locks for as long as the leader slept. What is left is later than t by a
// few ticks at most, and never earlier. Called with mu held.
func (s *leases) counted(t time.Duration) time.Duration { return min(t, s.mu.now+2*leaseTick) }

// run judges deadlines until the term ends.
func (s *leases) run() {
	for {
		select {
		case <-s.ticked:
		case <-s.term.ctx.Done():
			return
		}
		s.mu.Lock()
		now := s.mu.now // and not the clock: whatever stood still since the last tick is not taken out yet
		s.mu.Unlock()
		s.expire(now)
		s.endHolds(now)
		s.clearDelays(now)
	}
}

// due gives what of q may be decided: what is due at now, if this node led at a moment after now, and if may agrees, which
// is called for each under mu.
func due[K comparable](s *leases, q *lease.Queue[K], now time.Duration, may func(K) bool) []K {
	s.mu.Lock()
	none := len(q.Due(now, 1)) == 0
	s.mu.Unlock()
	if none || s.term.confirmer.confirm(s.term.ctx) != nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(q.Due(now, decisionsMax), func(k K) bool { return !may(k) })
}

// expire ends the sessions that are due at now.
func (s *leases) expire(now time.Duration) {
	ids := due(s, &s.mu.sessions, now, func(id uint64) bool {
		if s.mu.inbox[id] > 0 && !s.mu.evicted[id] { // whoever asks for that one is promised nothing
			return false // judge it at the next tick
		}
		s.mu.ending[id] = true
		return true
	})
	if len(ids) == 0 {
		return
	}
	if n := s.term.node.Root().Together(ids); n < len(ids) { // the others at the next tick
		s.mu.Lock()
		for _, id := range ids[n:] {
			delete(s.mu.ending, id)
		}
		s.mu.Unlock()
		ids = ids[:n]
	}
	s.term.node.Logger.Debug("sessions expired", "sessions", len(ids), "first", ids[0])
	if !s.term.node.Log.Decide(s.term.ctx, &command.Command{Kind: command.KindExpireSessions, Term: s.term.number, Sessions: ids}) {
		// The term is over, and the entry may yet be executed. The marks stay: a KeepAlive whose confirm round ended
		// in time may still be on its way to its answer.
		return
	}
	// What came of it is applied here: KeepAlives may look at the state again.
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range ids {
		delete(s.mu.ending, id)
		if _, ok := s.term.node.Root().Session(id); !ok {
			s.mu.sessions.Remove(id)
		}
	}
}

// clearDelays ends the lock-delays that are due at now.
func (s *leases) clearDelays(now time.Duration) {
	proposeDue(s, &s.mu.delays, now, func(d state.DelayID) *command.Command {
		return &command.Command{Kind: command.KindClearDelay, Term: s.term.number, Path: d.Path, Generation: d.Generation}
	})
}

// endHolds ends the grants whose MaxHold is over at now. They need no mark as ending sessions do: a KeepAlive promises
// nothing about them, because a holder's own deadline is fixed when it acknowledges.
func (s *leases) endHolds(now time.Duration) {
	proposeDue(s, &s.mu.holds, now, func(h state.HoldID) *command.Command {
		return &command.Command{
			Kind: command.KindUnlock, Term: s.term.number, Path: h.Path, Generation: h.Generation, Session: h.Session, LockSeq: h.Seq,
		}
	})
}

// proposeDue proposes a command for each key that is due, all together, and forgets those that were answered.
func proposeDue[K comparable](s *leases, q *lease.Queue[K], now time.Duration, proposal func(K) *command.Command) {
	var wg sync.WaitGroup
	for _, k := range due(s, q, now, func(K) bool { return true }) {
		wg.Go(func() {
			if s.term.node.Log.Decide(s.term.ctx, proposal(k)) {
				s.mu.Lock()
				defer s.mu.Unlock()
				q.Remove(k)
			}
		})
	}
	wg.Wait()
}

// keepAlive answers one node's KeepAlive for all its sessions, and begins to count the holds that it acknowledges.
func (s *leases) keepAlive(ctx context.Context, k *wire.KeepAlive) ([]byte, error) {
	received := s.term.node.Clock.Mono()
	known := make([]uint64, 0, len(k.Sessions))
	s.mu.Lock()
	for _, id := range k.Sessions {
		if _, ok := s.mu.sessions.Deadline(id); ok {
			s.mu.inbox[id]++
			known = append(known, id)
		}
	}
	s.mu.Unlock()
	err := s.term.confirmer.confirm(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range known {
		if s.mu.inbox[id]--; s.mu.inbox[id] == 0 {
			delete(s.mu.inbox, id)
		}
	}
	if err != nil {
		return nil, err
	}
	return s.answer(k, received), nil
}

// answer renews those of the sessions that live, and counts the holds, from received on. Called with mu held.
func (s *leases) answer(k *wire.KeepAlive, received time.Duration) []byte {
	// Read under mu: once expire has taken its mark away, this root has the outcome.
	root := s.term.node.Root()
	received = s.counted(received)
	answer := make([]byte, 0, len(k.Sessions)+len(k.Holds))
	for _, id := range k.Sessions {
		answer = append(answer, s.renew(root, id, received))
	}
	for _, h := range k.Holds {
		answer = append(answer, s.count(root, state.HoldID(h), received))
	}
	return answer
}

// renew is called with mu held.
func (s *leases) renew(root *state.State, id uint64, received time.Duration) byte {
	v, live := root.Session(id)
	switch {
	case s.mu.ending[id]:
		return wire.RenewUnknown
	case !live:
		return wire.RenewEnded
	case s.mu.evicted[id]:
		return wire.RenewUnknown
	}
	if deadline := received + cellLease(millis(v.Lease)); !s.mu.sessions.Extend(id, deadline) {
		s.mu.sessions.Set(id, deadline)
	}
	return wire.RenewAlive
}

// count starts the clock of a holding when this leader first hears of it; later acknowledgements change nothing. One that
// is not known here may be known in a moment: its holder can have applied the grant before this node did. Called with
// mu held.
func (s *leases) count(root *state.State, h state.HoldID, received time.Duration) byte {
	ms, held := root.MaxHold(h)
	if !held || ms == 0 {
		return wire.RenewEnded
	}
	if _, known := s.mu.holds.Deadline(h); !known {
		s.mu.holds.Set(h, received+cellLease(millis(ms)))
	}
	return wire.RenewAlive
}

func millis(n uint64) time.Duration { return time.Duration(n) * time.Millisecond }

// clearLeftovers has the state machine remove, step by step, what sessions with very many ephemeral entries left behind;
// see leftovers.go in internal/state. Each step waits for the one before it, so that what callers write comes between them.
func (t *Term) clearLeftovers() {
	pause := time.NewTicker(pace.Together(leaseTick))
	defer pause.Stop()
	for {
		paths := t.node.Root().Leftovers()
		if len(paths) > 0 && t.node.Log.Decide(t.ctx, &command.Command{Kind: command.KindClearLeftovers, Paths: paths}) {
			continue
		}
		select {
		case <-pause.C:
			pause.Reset(pace.Together(leaseTick))
		case <-t.ctx.Done():
			return
		}
	}
}

// Silence is for how long the cell has heard nothing of a session when it ends it, at least. lease is the session's, in
// milliseconds.
func Silence(lease uint64) time.Duration { return cellLease(millis(lease)) }
