package mirror

import (
	"context"
	"math"
	"slices"
	"time"
)

// leftoverDelay is how long a small cell runs before it looks, once, for the pieces of a deleted mirror. Its store
// may refuse that read, and log the refusal, which processes that start often should not cause each time.
const leftoverDelay = 15 * time.Minute

// tend looks after one name between two saves, if one is due. The pieces that a lap has dropped come first. To overwrite
// one takes twice the calls and the bytes, which a burst of writes, or Close, should not have to spend.
func (m *Mirror) tend(ctx context.Context) error {
	if s := &m.saver; len(s.dropped) > 0 && !s.saved.isCopyDue() {
		next := s.dropped[0]
		s.dropped = s.dropped[1:]
		if err := m.emptyUnused(ctx, next.number()); err != nil {
			return err
		}
	}
	if !m.isCheckDue() {
		return nil
	}
	return m.check(ctx)
}

// isCheckDue spreads the checks of all names over checkInterval.
func (m *Mirror) isCheckDue() bool {
	s := &m.saver
	if s.names == 0 {
		return !m.hasChecked && time.Since(s.checkedAt) > leftoverDelay
	}
	return time.Since(s.checkedAt) > checkInterval/time.Duration(s.names+1)
}

// check looks at the next name. It notices a lost piece, and empties an unused one.
// Each round also tries one name beyond the known ones, where a crash or a deleted mirror can have left pieces.
func (m *Mirror) check(ctx context.Context) error {
	s := &m.saver
	s.checked, s.checkedAt, m.hasChecked = (s.checked+1)%(s.names+1), time.Now(), true
	if at := slices.IndexFunc(s.plan.Pieces, func(p piece) bool { return p.number() == s.checked }); at >= 0 {
		_, err := m.checkPiece(ctx, s.plan.Pieces[at], slowTimeout)
		return err
	}
	return m.emptyUnused(ctx, s.checked)
}

// emptyUnused removes the keys from a piece that no list has, because they may have been deleted since.
func (m *Mirror) emptyUnused(ctx context.Context, number int) error {
	s := &m.saver
	if s.plan.uses(number) || s.saved.uses(number) {
		return nil
	}
	old, err := loadValue(ctx, m.pieceAt(number), slowTimeout)
	if old.version != "" && number == s.names {
		s.names, s.checkedAt = s.names+1, time.Now().Add(-checkInterval) // More may follow.
	}
	if !old.mayHaveKeys() {
		return err
	}
	empty, err := newValue(label{}, math.MaxInt, writeNothing)
	if err == nil {
		_, err = m.overwrite(ctx, number, old, empty)
	}
	return err
}
