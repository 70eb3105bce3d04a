package mirror

import "context"

// This file decides whether every later cell will have a save; see steps 21 to 25 of the argument.

// release lets the cell confirm the writes of v, which are saved.
func (m *Mirror) release(ctx context.Context, v View) error {
	s := &m.saver
	if !s.isVouched() || !s.saved.hasChanges() || s.saved.isSealed() || !m.head.CannotBeDead(ctx) {
		if err := m.head.CheckOwner(ctx, v); err != nil {
			s.vouched = ""
			return err
		}
	}
	s.vouched, s.released = s.saved.changes.version, v.Root.LastingIndex()
	m.config.Replica.NoteSaved(v.Root.Revision())
	return nil
}

func (s *saver) isVouched() bool { return s.vouched != "" && s.vouched == s.saved.changes.version }
