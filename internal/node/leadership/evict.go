package leadership

import (
	"context"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// An operator evicts a session to free the locks of a program that hangs. The leader does not end
// the session at once: it stops renewing the session, and lets its lease run out.
//
// # Why two holders never overlap
//
// A lock passes to the next holder when the end of its session has gone through the log. An evicted
// session ends in the same way as a silent one: by leaseTracker.expireSessions, when the leader's
// count of its lease is over. The holder's count ends earlier (see "Sessions" in argument.go),
// provided that the holder gets no renewal after the one from which the leader counts. It gets
// none. Only leaseTracker.renewSession gives renewals, under leaseTracker.mu. A renewal before the
// eviction mark has moved the leader's deadline, and after the mark there are no renewals. Cache
// leases count from the same answers.
//
// The mark belongs to the term. The next leader gives the session a full lease, like all sessions,
// and the operator's call is repeated. So the session may live longer, but never shorter.

// evictSession stops renewing a session. It returns when the session has ended, or after about half
// of CallTimeout.
func (t *Term) evictSession(ctx context.Context, id uint64) (uint8, error) {
	n := t.node
	index, err := t.ReadIndex(ctx)
	if err != nil {
		return 0, err
	}
	root, err := n.At(ctx, index)
	if err != nil {
		return 0, err
	}
	if _, live := root.Session(id); !live {
		return 0, fmt.Errorf("%w: the cell has no session %d, or no longer", fault.ErrNotFound, id)
	}
	t.leases.markEvicted(id)
	deadline := time.Now().Add(n.CallTimeout / 2)
	for {
		// The local state is enough here: the session disappears from it only after its end is
		// committed.
		if _, live := n.Root().Session(id); !live {
			return wire.MemberRemoved, nil
		}
		if time.Now().After(deadline) {
			return wire.MemberUnsettled, nil
		}
		if err := n.Pause(ctx, leaseTick); err != nil {
			// The session still ends, unless the leader changes first.
			return 0, fmt.Errorf("%w: %w", fault.ErrUncertain, err)
		}
	}
}

// markEvicted marks a session so that it gets no more renewals.
func (s *leaseTracker) markEvicted(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Do not mark a session that has ended: handleEvents has seen its end, and would never remove
	// the mark.
	if _, live := s.term.node.Root().Session(id); live {
		s.mu.evicted[id] = true
	}
}
