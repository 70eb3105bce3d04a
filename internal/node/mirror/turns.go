package mirror

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/node/head"
	"github.com/chubbygo/chubby/internal/state"
)

// This file decides when a replica saves. A write that waits for its save starts one at once, and the writes that arrive
// meanwhile share the next. All else is saved at most once a second: upkeep, the values of leaders, locks with long
// leases, and with Config.Lags every write.

const (
	saveInterval = time.Second
	gatherMax    = 5 * time.Millisecond // see gather
	newcomerTime = 15 * time.Second     // for a new member to catch up, and to begin its history; see need
)

// turns is what a saver remembers of its last turns.
type turns struct {
	released   uint64    // the LastingIndex of the last release
	paidAt     time.Time // with Config.Lags, no large save begins before it; see debtMax
	upkeepAt   time.Time // when the last turn with upkeep began
	isQuick    bool      // this turn has none, so that upkeep takes 512 KiB/s however many saves there are
	owesUpkeep bool      // this turn has put it off, because writes wait

	voters    []string  // those of the last turn
	members   int       // likewise
	membersAt time.Time // when either changed
}

// Run saves the state whenever its keys have changed, while that is this replica's turn, until the incarnation stops.
func (m *Mirror) Run() {
	ctx, s := m.config.Life.Life(), &m.saver
	for ctx.Err() == nil && !m.config.Life.Stopped() {
		v, h := m.view(), m.head.Seen()
		if s.plan == nil || time.Since(s.upkeepAt) >= saveInterval { // Each history costs as much as the plan.
			m.keepHistory(v)
		}
		if v.HasLeader {
			m.loading.Store(nil)
		}
		if h == nil || !m.head.IsSaver(*h, v) {
			*s = saver{}
			m.saveTrouble.Store(nil)
			m.awaitTurn(v, h)
			continue
		}
		if v.Leads && !m.isInTrouble() && h.IsOutdated(v, m.config.Lease != nil) {
			m.head.Hurry()
		}
		if m.head.BeginLine(ctx, v) { // A cell that continues from a save without a line would be a stranger to this one.
			waiting, cancel := context.WithTimeout(ctx, time.Second)
			m.config.Replica.AwaitState(waiting, func(root *state.State) bool { return root.Line() != "" })
			cancel()
			continue
		}
		if m.headTrouble.Load() != nil { // The store fails for all values, so pieces may work as soon as the head does.
			s.refusal.since = s.refusal.last
		}
		if p := s.plan; m.config.Lags && p != nil && !p.hasUnsaved && time.Now().Before(s.paidAt) {
			if p.dirty.Advance(v.Root); p.dirtyBytes(m.sizes.piece) >= m.sizes.piece {
				_ = m.config.Life.Pause(ctx, saveInterval) // Keys that are written again meanwhile cost nothing.
				continue
			}
		}
		m.takeTurn(ctx, v)
	}
}

// awaitTurn waits until this replica may have become the saver. h is the last head that it has seen, or nil.
func (m *Mirror) awaitTurn(v View, h *head.Head) {
	pause := saveInterval
	if v.Leads && h != nil && h.IsOwnedBy(v) && m.headTrouble.Load() == nil {
		m.head.Hurry() // A new Raft leader takes its turn at once.
		pause /= 4
	}
	select {
	case <-m.config.SaveDue:
	case <-time.After(pause):
	case <-m.config.Life.Halted():
	}
}

// takeTurn saves v.Root if that is needed, releases its writes, and waits until the next turn is due.
func (m *Mirror) takeTurn(ctx context.Context, v View) {
	s, began := &m.saver, time.Now()
	writesWait, isUpkeepDue := m.hasWaitingWrites(v.Root), time.Since(s.upkeepAt) >= saveInterval
	s.owesUpkeep = isUpkeepDue && writesWait && !s.owesUpkeep
	if s.isQuick = !isUpkeepDue || s.owesUpkeep; !s.isQuick {
		s.upkeepAt = began
	}
	need := m.need(v)
	wrote, err := m.save(ctx, v, need(v.Root), false)
	if err == nil && writesWait {
		err = m.release(ctx, v)
	}
	took := time.Since(began)
	if err == nil && s.plan != nil && !s.isQuick {
		_ = m.tend(ctx) // The next save repairs a loss, and the next round of checks tries again.
	}
	if m.config.Life.Stopped() {
		return
	}
	isFirstError := m.saveTrouble.Load() == nil
	m.noteTrouble(&m.saveTrouble, m.blameLargestKey(cmp.Or(err, s.refusal.err)))
	switch {
	case err != nil:
		pause := saveInterval * time.Duration(1+s.copyBytes/pieceBytes) // The next turn reads the copy, which may be large.
		if isFirstError && !m.config.Lags {                             // It may be a hiccup.
			pause /= 10
		}
		_ = m.config.Life.Pause(ctx, pause)
	case !s.owesUpkeep:
		if writesWait {
			m.gather(ctx, took)
		}
		waiting, cancel := context.WithTimeout(ctx, saveInterval)
		defer cancel()
		m.config.Replica.AwaitState(waiting, func(root *state.State) bool {
			return m.hasWaitingWrites(root) || !wrote && need(v.Root).isBefore(need(root))
		})
	}
}

func (m *Mirror) hasWaitingWrites(root *state.State) bool {
	return !m.config.Lags && root.LastingIndex() > m.saver.released
}

// gather waits briefly for the callers that a save has just answered. Otherwise callers that write again at once would form
// two groups for good, each of which waits for the other's save. A lone caller never waits for it.
func (m *Mirror) gather(ctx context.Context, lastSave time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, min(lastSave/2, gatherMax))
	defer cancel()
	m.config.Replica.AwaitWriters(ctx)
}

// need returns the function that gives the position which the saved state must reach. A new member's history helps only
// if a save comes after its beginning. Without one, a quiet cell's first write under that member would wait for all
// pieces. So after a change of members, a cell with pieces saves every entry for a while.
func (m *Mirror) need(v View) func(*state.State) position {
	s := &m.saver
	if s.members != v.Members || !slices.Equal(s.voters, v.Voters) {
		s.members, s.voters, s.membersAt = v.Members, v.Voters, time.Now()
	}
	if !m.config.Lags && v.Members > 1 && len(s.saved.list().Pieces) > 0 && time.Since(s.membersAt) < newcomerTime {
		return positionOf
	}
	return dataPositionOf
}
