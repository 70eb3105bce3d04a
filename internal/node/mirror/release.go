package mirror

import (
	"context"
)

// This file decides whether every later cell will have a save; see steps 21 to 23 of the argument.

// vouchTime is how long after the beginning of a successful renewal the head cannot be dead.
const vouchTime = min(shortTerm, silence) - retryInterval

// release lets the cell confirm the writes of v, which are saved.
func (m *Mirror) release(ctx context.Context, v View) error {
	s := &m.saver
	if !s.isVouched() || !s.saved.hasChanges() || s.saved.isSealed() || !m.hasRenewedLately() {
		value, _, err := loadBytes(ctx, m.head, slowTimeout) // readHead could hide a renewal that overtakes this read.
		if err != nil {
			return err
		}
		if h, _ := parseHead(value); !h.isOwnedBy(v) || h.Phase == dead || h.Phase == closed {
			s.vouched = ""
			return errUnowned
		}
	}
	s.vouched, s.released = s.saved.changes.version, v.Root.LastingIndex()
	m.config.Replica.NoteSaved(v.Root.Revision())
	return nil
}

func (s *saver) isVouched() bool { return s.vouched != "" && s.vouched == s.saved.changes.version }

// hasRenewedLately also asks the wall clock, because the other one stops while a machine is suspended.
func (m *Mirror) hasRenewedLately() bool {
	at := m.renewedAt.Load()
	return at != nil && !isOlder(*at, vouchTime) && !isOlder(at.Round(0), vouchTime)
}
