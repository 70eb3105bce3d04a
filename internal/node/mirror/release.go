package mirror

import (
	"context"
	"time"
)

// This file decides whether every later cell will have a save; see steps 21 to 25 of the argument.

const (
	// vouchTime is how long after the beginning of a successful renewal the head cannot die without proofs of exits.
	vouchTime = min(shortTerm, silence) - retryInterval
	// quorumPatience is how long a saver waits for its quorum before it asks the store instead.
	quorumPatience = 100 * time.Millisecond
)

// release lets the cell confirm the writes of v, which are saved.
func (m *Mirror) release(ctx context.Context, v View) error {
	s := &m.saver
	if !s.isVouched() || !s.saved.hasChanges() || s.saved.isSealed() || !m.hasRenewedLately() || m.wroteRoll.Load() && !m.stillLeads(ctx) {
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

func (m *Mirror) stillLeads(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, quorumPatience)
	defer cancel()
	return m.config.Replica.StillLeads(ctx)
}
