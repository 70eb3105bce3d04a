package leadership

import (
	"context"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// An operator evicts a session to free the locks of a program that hangs. The leader does not end the session at once: it stops
// renewing the session, and lets its lease run out.
//
// # Why two holders never overlap
//
// A lock goes on when its session's end has gone through the log, and an evicted session ends in the one way in which one ends that
// is silent: by leases.expire, when the cell's count of its lease is over. The holder's count is over before that, as the argument
// for sessions in argument.go has it, if nothing tells the holder that it lives after what the cell's count began with. Nothing
// does. Renewals are given by leases.renew alone, under leases.mu: one that was given before the mark has moved the cell's deadline,
// and after it there are none. Caches count from the same answers.
//
// The mark belongs to the term. The next leader gives the session a full lease, as it does to all, and whoever asked asks again; the
// session then lives longer and never shorter.

// endSession keeps a session alive no longer. It returns when the session has ended, or after about half a call's time.
func (t *Term) endSession(ctx context.Context, id uint64) (uint8, error) {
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
	t.leases.evict(id)
	enough := time.Now().Add(n.CallTimeout / 2)
	for {
		// What is applied here and no more: it is gone when its end has gone through the log.
		if _, live := n.Root().Session(id); !live {
			return wire.MemberRemoved, nil
		}
		if time.Now().After(enough) {
			return wire.MemberUnsettled, nil
		}
		if err := n.Pause(ctx, leaseTick); err != nil {
			return 0, fmt.Errorf("%w: %w", fault.ErrUncertain, err) // it ends all the same, unless another leads before that
		}
	}
}

// evict marks a session that is to be kept alive no longer.
func (s *leases) evict(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, live := s.term.node.Root().Session(id); live { // else happened has been told of its end, and nobody would take the mark away
		s.mu.evicted[id] = true
	}
}
