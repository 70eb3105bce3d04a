package storage

import (
	"encoding/binary"
	"slices"
)

// keyEndedSessions is the key of the record in log.db that lists sessions which Close ended on this
// node, but perhaps not in the cell. Do not change the key's text.
var keyEndedSessions = []byte("ended")

// Ended returns the sessions that NoteEnded last stored, if they belong to the current epoch. Call
// it before raft runs. An unreadable record is ignored, because the sessions' leases end them
// anyway.
func (s *Store) Ended() (sessions []uint64) {
	_ = catchPanic(func() error {
		sealed, err := s.file.Get(keyEndedSessions)
		b, ok := unsealRecord(sealed)
		if err != nil || !ok || len(b)%8 != 1 || len(b) < 9 || b[0] != storeFormat {
			return nil
		}
		if binary.BigEndian.Uint64(b[1:]) != s.Identity().Epoch {
			return nil
		}
		for b = b[9:]; len(b) > 0; b = b[8:] {
			sessions = append(sessions, binary.BigEndian.Uint64(b))
		}
		return nil
	})
	return sessions
}

// NoteEnded stores the sessions that ended on this node and perhaps not in the cell. It replaces
// the previous list.
func (s *Store) NoteEnded(sessions []uint64) error {
	slices.Sort(sessions)
	b := binary.BigEndian.AppendUint64([]byte{storeFormat}, s.Identity().Epoch)
	for _, id := range sessions {
		b = binary.BigEndian.AppendUint64(b, id)
	}
	return s.runWrite("meta", func() error { return s.file.Set(keyEndedSessions, sealRecord(b)) })
}
