package leadership

import (
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

const (
	ttlCheckInterval      = 250 * time.Millisecond // the time between two checks of the files with a TTL
	maxTTLStartDelay      = time.Second            // the longest time before the TTL of a new file starts to count
	maxTimeReportInterval = time.Minute            // also the most cell time that a change of leader can lose
)

// cellClock is the Raft leader's side of files with a TTL. It tells the state how much time has
// passed, and which files have expired. internal/state has the argument. Only the goroutine of
// runCellClock uses a cellClock.
type cellClock struct {
	baseMillis uint64        // the cell's time when the term began, in milliseconds
	termBegan  time.Duration // when the term began, by Clock.Mono

	lastReport     time.Duration // when the newest PassTime command was made, by Clock.Mono
	reportInterval time.Duration // the longest wait before the next PassTime command
}

// newCellClock starts to count at now. root must include all entries of former terms.
func newCellClock(root *state.State, now time.Duration) *cellClock {
	return &cellClock{baseMillis: root.Time(), termBegan: now, lastReport: now, reportInterval: maxTTLStartDelay}
}

// nextCommand returns the PassTime command that is due at now, or nil. root must have been read
// before now.
func (c *cellClock) nextCommand(root *state.State, now time.Duration) *command.Command {
	if root.Timed() == 0 {
		return nil // A cell without TTL files needs no clock.
	}
	passed := &command.Command{
		Kind:     command.KindPassTime,
		Time:     c.baseMillis + uint64((now - c.termBegan).Milliseconds()),
		Revision: root.Revision(),
	}
	passed.Paths = root.Over(passed.Time)
	quiet := now - c.lastReport
	switch {
	case len(passed.Paths) > 0, root.Uncounted() > 0 && quiet >= maxTTLStartDelay:
	case quiet >= c.reportInterval:
		// Report more often at the start of a term. Otherwise the cell's time would not advance in
		// a cell whose leader changes every few seconds.
		c.reportInterval = min(2*c.reportInterval, maxTimeReportInterval)
	default:
		return nil
	}
	c.lastReport = now
	return passed
}

// followUpCommand returns the PassTime command again, for the files that its last run left over. It
// returns nil if none are left.
func followUpCommand(root *state.State, passed *command.Command) *command.Command {
	oldestUncounted := root.Uncounted()
	passed.Paths = root.Over(passed.Time)
	if len(passed.Paths) == 0 && (oldestUncounted == 0 || oldestUncounted > passed.Revision) {
		return nil
	}
	return passed
}

// runCellClock tells the state how much time has passed, until the term ends.
func (t *Term) runCellClock() {
	n := t.node
	c := newCellClock(n.Root(), n.Clock.Mono())
	pause := time.NewTicker(pace.UntilNextTick(ttlCheckInterval))
	defer pause.Stop()
	for {
		root := n.Root() // Read the root before the clock, so that all its files existed at that time.
		passed := c.nextCommand(root, n.Clock.Mono())
		for passed != nil {
			passed.Term = t.number
			if !n.Log.Decide(t.ctx, passed) {
				break // The command may still be applied, which does no harm.
			}
			passed = followUpCommand(n.Root(), passed)
		}
		select {
		case <-pause.C:
			pause.Reset(pace.UntilNextTick(ttlCheckInterval))
		case <-t.ctx.Done():
			return
		}
	}
}
