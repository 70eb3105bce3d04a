package leadership

import (
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

const (
	timeTick  = 250 * time.Millisecond // between two looks at the files with a TTL
	countMost = time.Second            // a file is there for so long before its time is counted, at most
	passMost  = time.Minute            // what a change of the cell leader takes from the cell's time, at most
)

// cellTime is the cell leader's side of files with a TTL: it tells the state how much time has passed, and which files are over. The
// argument stands in internal/state. It belongs to the goroutine of passTime.
type cellTime struct {
	base  uint64        // the cell's time when the term began, in milliseconds
	since time.Duration // Clock.Mono at that moment

	told     time.Duration // Clock.Mono when the time was read that the state was told last
	patience time.Duration // how long it need not be told again
}

// newCellTime begins to count at now, with a state that has everything of former terms.
func newCellTime(root *state.State, now time.Duration) *cellTime {
	return &cellTime{base: root.Time(), since: now, told: now, patience: countMost}
}

// next gives the command that is due at now, or nil. root was read before now.
func (c *cellTime) next(root *state.State, now time.Duration) *command.Command {
	if root.Timed() == 0 {
		return nil // a cell without such files needs no time
	}
	passed := &command.Command{Kind: command.KindPassTime, Time: c.base + uint64((now - c.since).Milliseconds()), Revision: root.Revision()}
	passed.Paths = root.Over(passed.Time)
	quiet := now - c.told
	switch {
	case len(passed.Paths) > 0, root.Uncounted() > 0 && quiet >= countMost:
	case quiet >= c.patience:
		// More often at first: else time would stand still in a cell whose leader changes every few seconds.
		c.patience = min(2*c.patience, passMost)
	default:
		return nil
	}
	c.told = now
	return passed
}

// rest gives the command once more for what it was not enough for, or nil.
func rest(root *state.State, passed *command.Command) *command.Command {
	made := root.Uncounted()
	if passed.Paths = root.Over(passed.Time); len(passed.Paths) == 0 && (made == 0 || made > passed.Revision) {
		return nil
	}
	return passed
}

// passTime tells the state how much time has passed, until the term ends.
func (t *Term) passTime() {
	n := t.node
	c := newCellTime(n.Root(), n.Clock.Mono())
	pause := time.NewTicker(pace.Together(timeTick))
	defer pause.Stop()
	for {
		root := n.Root() // before the clock: what it has was there by then
		passed := c.next(root, n.Clock.Mono())
		for passed != nil {
			if passed.Term = t.number; !n.Log.Decide(t.ctx, passed) {
				break // it may be executed yet, which does no harm
			}
			passed = rest(n.Root(), passed)
		}
		select {
		case <-pause.C:
			pause.Reset(pace.Together(timeTick))
		case <-t.ctx.Done():
			return
		}
	}
}
