package mirror

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/node/epoch"
	"github.com/chubbygo/chubby/internal/protocol/register"
	"github.com/chubbygo/chubby/internal/state"
)

const (
	checkInterval = 10 * time.Minute // between two reads of a copy that nobody seems to have touched

	// copyOverhead is what a new copy costs beyond its size, in bytes: it takes a seal, and so twice the calls.
	copyOverhead = 16 << 10
)

// errNotDue means that only a new copy can save the state, and that the budget has no room for it yet.
var errNotDue = errors.New("the next copy is not due yet")

// saver is what a replica needs to save the next state.
type saver struct {
	saved     saved // without the bytes of the copy
	copyBytes int
	readAt    time.Time      // when saved was read; zero if it must be read again
	tracked   *state.Changes // what differs from the last copy that this replica has written; nil if unknown
	base      string         // the name of that copy
	budget    budget
}

// keepSaving saves the state after its keys have changed, while that is this replica's turn.
func (m *Mirror) keepSaving() {
	ctx := m.config.Life.Life()
	for pause := saveInterval / 10; m.config.Life.Pause(ctx, pause) == nil; {
		v, h, began := m.view(), m.seen.Load(), time.Now()
		if pause = saveInterval; h == nil || !m.isSaver(*h, v) {
			if v.Leads && h != nil && h.isOwnedBy(v) {
				life.Wake(m.headDue) // A new Raft leader takes its turn at once.
				pause = saveInterval / 4
			}
			m.saver = saver{budget: m.saver.budget}
			m.saveTrouble.Store(nil)
			continue
		}
		if m.isInTrouble() && began.Before(m.saver.budget.nextRead) {
			continue
		}
		err := m.save(ctx, v, dataPositionOf(v.Root), false)
		if m.config.Life.Stopped() {
			return
		}
		if !errors.Is(err, errNotDue) {
			m.noteTrouble(&m.saveTrouble, err)
		}
		switch next := m.saver.budget.nextSave; {
		case errors.Is(err, errNotDue):
			pause = time.Until(m.saver.budget.nextCopy)
		case next.After(began):
			pause = time.Until(next)
		case err == nil: // Nothing had changed.
			waiting, cancel := context.WithTimeout(ctx, saveInterval)
			_, _ = m.config.Replica.AwaitIndex(waiting, v.Root.Index()+1)
			cancel()
			pause = saveInterval / 10 // so that a stream of locks does not keep this loop busy
		}
	}
}

// save saves v.Root, unless the saved state has reached the position need. The last save ignores the budget.
func (m *Mirror) save(ctx context.Context, v View, need position, isLast bool) error {
	s, began := &m.saver, time.Now()
	if s.tracked != nil {
		s.tracked.Advance(v.Root) // also while the store is down, so that no old state stays in memory
	}
	if m.recheck.Swap(false) || s.readAt.IsZero() || time.Since(s.readAt) > checkInterval {
		if err := m.reread(ctx, v, isLast); err != nil {
			return err
		}
	}
	if s.saved.newest().isBefore(need) {
		if err := m.write(ctx, v.Root, isLast); err != nil {
			return err
		}
	}
	m.progress.learn(checkpoint{position: s.saved.newest().position, Covers: v.Root.Index(), Time: began.UTC()}, v.Root.Epoch())
	return nil
}

// reread reads the saved state, and checks that this replica may replace it.
func (m *Mirror) reread(ctx context.Context, v View, isLast bool) error {
	s := &m.saver
	s.readAt = time.Time{}
	limit := loadTimeout
	if s.copyBytes > 0 { // After a failover a read can hang, although the store works again.
		limit = min(limit, transferTimeout(max(s.copyBytes, int(v.Root.Counts().Bytes))))
	}
	read, err := m.readSaved(ctx, limit)
	if err != nil {
		return err
	}
	s.budget.spendOnRead(len(read.copy.bytes) + len(read.changes.bytes))
	h, err := m.readHeadWithin(ctx, slowTimeout) // last; see step 6 of the argument
	switch newest := read.newest(); {
	case err != nil:
		return err
	case !h.isOwnedBy(v) || !isLast && h.By != m.config.ID:
		return errUnowned
	case newest.Epoch > v.Root.Epoch() || areOtherLines(read.copy.Line, v.Root.Line()):
		m.progress.forget()
		return fmt.Errorf("%w: its copy is of epoch %d", errStranger, read.copy.Epoch)
	case newest.isBefore(m.progress.checkpoint().position):
		m.progress.forget() // The store has lost a save.
	}
	s.saved, s.copyBytes, s.readAt = read, len(read.copy.bytes), time.Now()
	s.saved.copy.bytes = nil
	return nil
}

// write saves root as changes or as a new copy, whichever is cheaper in sum. Changes repeat every key that
// differs from the copy. So a new copy pays off when those repetitions have cost as much as it does.
func (m *Mirror) write(ctx context.Context, root *state.State, isLast bool) error {
	s := &m.saver
	s.budget.begin()
	mayCopy := isLast || s.budget.allowsCopy()
	if s.tracked != nil && s.base == s.saved.copy.Nonce && !s.saved.isSealed() {
		var size, repeated int64
		l := labelOf(root)
		l.Copy = s.base
		changes, err := s.encode(l, func(w io.Writer) (err error) {
			size, repeated, err = s.tracked.Write(w)
			return err
		})
		if err != nil {
			return err
		}
		copyCost, cost := float64(s.copyBytes+copyOverhead), float64(len(changes.bytes))
		paysOff := mayCopy && !isLast && cost*float64(repeated)/float64(size) >= copyCost
		if !paysOff && cost < copyCost/2 {
			return m.writeChanges(ctx, changes)
		}
	}
	if !mayCopy {
		return errNotDue
	}
	return m.writeCopy(ctx, root)
}

func (s *saver) encode(l label, write func(io.Writer) error) (value, error) {
	defer s.budget.noteEncoding(time.Now())
	return encodeValue(l, write)
}

func (m *Mirror) writeChanges(ctx context.Context, changes value) error {
	m.saver.budget.spendOnChanges(len(changes.bytes))
	return m.replace(ctx, m.changes, &m.saver.saved.changes, changes, "changes")
}

func (m *Mirror) writeCopy(ctx context.Context, root *state.State) error {
	s := &m.saver
	next, err := s.encode(labelOf(root), func(w io.Writer) error { return epoch.Write(ctx, w, root) })
	if err != nil {
		return err
	}
	if !s.saved.isSealed() {
		if err := m.seal(ctx); err != nil {
			return err
		}
	}
	// The write may succeed although it returns an error. Then the next read finds this base.
	s.tracked, s.base = state.NewChanges(root), next.Nonce
	s.budget.spendOnCopy(len(next.bytes))
	if err := m.replace(ctx, m.copy, &s.saved.copy, next, "copy"); err != nil {
		return err
	}
	s.copyBytes, s.saved.copy.bytes = len(next.bytes), nil
	return nil
}

// seal writes the changes of the stored copy once more, as its last ones; see step 3 of the argument.
func (m *Mirror) seal(ctx context.Context) error {
	s := &m.saver
	l, write := label{}, func(io.Writer) error { return nil }
	if s.saved.hasChanges() {
		l, write = s.saved.changes.label, s.saved.changes.unpack
	}
	l.Copy, l.Sealed = s.saved.copy.Nonce, true
	sealed, err := s.encode(l, write)
	if err != nil {
		return err
	}
	s.budget.spendOnCopy(len(sealed.bytes))
	return m.replace(ctx, m.changes, &s.saved.changes, sealed, "changes")
}

// replace swaps old for next, in the store and in memory. It reads the value back, which gives the new
// version, and shows a store that cuts values off. After an error, everything must be read again.
func (m *Mirror) replace(ctx context.Context, in register.Register, old *value, next value, name string) error {
	ctx, cancel := context.WithTimeout(ctx, transferTimeout(len(next.bytes)))
	defer cancel()
	readAt := m.saver.readAt
	m.saver.readAt = time.Time{}
	if err := in.Swap(ctx, old.version, next.bytes); err != nil {
		return fmt.Errorf("cannot write %d bytes to the mirror's %s: %w", len(next.bytes), name, err)
	}
	read, err := loadValue(ctx, in, loadTimeout)
	if err != nil {
		return err
	}
	if !bytes.Equal(read.bytes, next.bytes) {
		return fmt.Errorf("the store has not kept the %d bytes of the mirror's %s", len(next.bytes), name)
	}
	next.version = read.version
	*old, m.saver.readAt = next, readAt
	return nil
}
