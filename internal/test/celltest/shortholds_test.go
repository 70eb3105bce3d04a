package celltest

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// takeShortHolds takes about 20 locks a second for d. Most are released before the Raft leader
// responds to their acknowledgement.
func takeShortHolds(t *testing.T, c *chubby.Client, d time.Duration) {
	t.Helper()
	for began := time.Now(); time.Since(began) < d; time.Sleep(49 * time.Millisecond) {
		l := mustLock(t, c, "/item", chubby.MaxHold(30*time.Second))
		time.Sleep(time.Millisecond)
		mustUnlock(t, l)
	}
}

// A remote client stays the leader while it takes short locks with MaxHold for longer than a lease.
func TestShortHoldsKeepLeadership(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Dial()
		leadership, err := c.Campaign(t.Context(), "/primary", nil)
		if err != nil {
			t.Fatal(err)
		}
		term := leadership.Context()
		takeShortHolds(t, c, 20*time.Second)
		if term.Err() != nil {
			t.Errorf("the term has ended: %v", context.Cause(term))
		}
	})
}

// After many failed acknowledgements, the cell still ends a dead holder's MaxHold on time.
func TestShortHoldsDelayNoLaterAcknowledgement(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Dial()
		takeShortHolds(t, c, time.Second)
		mustLock(t, c, "/item", chubby.MaxHold(time.Second))
		granted := time.Now()
		time.Sleep(150 * time.Millisecond)
		cell.CrashClient(c)
		mustLock(t, cell.Leader(), "/item")
		if took := time.Since(granted); took < time.Second || took > 2*time.Second {
			t.Errorf("the lock moved after %v, want 1 to 2 s", took)
		}
	})
}
