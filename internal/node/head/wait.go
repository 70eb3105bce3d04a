package head

import (
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/state"
)

// This file counts Wait down, and raises it for a renewal; see steps 1 to 4 of the argument.

const (
	// shortTerm is how long one or two voters work without the store. Each crash costs them that time.
	shortTerm = 2 * renewInterval
	// markInterval is how long a replica sees a head before it writes that time down. A renewal comes sooner,
	// and so does the end of few processes.
	markInterval = renewInterval + retryInterval
	// unknownWait stands for the Wait of a head that the store has lost. It covers the default options.
	unknownWait = (45*time.Second + state.UsualLeaseMillis*time.Millisecond) * (drift + 1) / drift
	// drift is the inverse of the share by which the rates of two clocks may differ.
	drift = 16
)

// lease is the part of the head for replicas without Join.
type lease struct {
	Follows string        `json:",omitempty"` // the Nonce of the head that this one, or a burst of writes, has replaced
	Leased  bool          `json:",omitempty"` // no member has Join, so each obeys Wait
	Wait    time.Duration `json:",omitempty"` // how long after this write somebody may still hold a lock
}

// term returns how long a cell works without the store. Three voters survive a crash by themselves, so
// they can afford to outlast a failover of the store.
func term(voters int, grace time.Duration) time.Duration {
	if voters < 3 {
		return shortTerm
	}
	return max(grace, shortTerm)
}

func withDrift(d time.Duration) time.Duration    { return d + d/drift }
func withoutDrift(d time.Duration) time.Duration { return d / (drift + 1) * drift }

// countWait prepares the write of h, which still has the Nonce and the Wait of the head that it replaces;
// see steps 1 to 3. Call the result only if the write has succeeded.
func (k *Keeper) countWait(h *Head) (extendHorizon func()) {
	l := k.config.Lease
	h.Wait -= k.sight.age(*h)
	switch {
	case h.Phase == Doubted && h.isDeserted():
		h.Wait = min(h.Wait, withDrift(max(h.Roll.Owed, readlease.Max)))
	case h.Phase != Running:
	case l == nil:
		h.Leased, h.Wait = false, max(h.Wait, 0)
	case h.CellID == "": // rebuilt from the copy
		h.Leased, h.Wait = true, unknownWait
	default:
		extend := l.beginRenewal()
		h.Wait = max(h.Wait, withDrift(l.left())) // The store may have lost the write that gave this horizon.
		h.Wait = max(h.Wait, withDrift(term(len(h.Voters), k.config.Grace)+l.wanted()))
		return func() {
			l.renewals.Store(h.Renewals) // first, so that whoever learns of the horizon learns of its count
			extend(withoutDrift(h.Wait))
		}
	}
	return func() {}
}

// sight says since when a process has seen the head as it is, and which cell it has seen renew the head.
// It is safe for concurrent use. Reads that return out of order only make age smaller.
type sight struct {
	mu struct {
		sync.Mutex
		hasSeen bool
		nonce   string
		since   time.Time // zero after an error, because an outage of the store must not end a cell
		renewer string    // the CellID of the last renewal
	}
}

// note takes a head that was in the store before now. A copy of the store never shows a renewal, because
// its head does not follow the one before.
func (s *sight) note(h Head) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.hasSeen && h.Phase == Running && h.Follows == s.mu.nonce && h.Nonce != s.mu.nonce {
		s.mu.renewer = h.CellID
	}
	if s.mu.since.IsZero() || h.Nonce != s.mu.nonce {
		s.mu.hasSeen, s.mu.nonce, s.mu.since = true, h.Nonce, time.Now()
	}
}

func (s *sight) restart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.since = time.Time{}
}

// age returns for how long the process has seen h.
func (s *sight) age(h Head) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.nonce != h.Nonce || s.mu.since.IsZero() {
		return 0
	}
	return time.Since(s.mu.since)
}

// showsRenewal reports whether the process has seen the cell of h renew the head.
func (s *sight) showsRenewal(h Head) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return h.CellID != "" && s.mu.renewer == h.CellID
}

// noteSight also remembers the head's epoch, which shows if the store goes back to an earlier cell.
func (k *Keeper) noteSight(h Head) {
	if k.config.Lease != nil && h.Cell == k.config.Cell {
		k.replica.NoteEpoch(h.Epoch)
	}
	k.sight.note(h)
}
