package storage

import (
	"io"
	"slices"
	"testing"
)

// A node remembers across a restart which sessions it closed while cut off from the cell, so that
// it can still free their locks.
func TestEndedSessionsSurviveRestart(t *testing.T) {
	// The list is valid for one epoch. BeginEpoch, which runs when a cell is recovered or restored,
	// discards the list.
	both(t, func(t *testing.T, p *place) {
		s := p.founded(t)
		again := func(want ...uint64) {
			t.Helper()
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			s = p.open(t)
			if got := s.Ended(); !slices.Equal(got, want) {
				t.Errorf("%v, want %v", got, want)
			}
		}
		note := func(sessions ...uint64) {
			t.Helper()
			if err := s.NoteEnded(sessions); err != nil {
				t.Fatal(err)
			}
		}
		again()
		note(1<<63, 5)
		again(5, 1<<63)
		note()
		again()
		note(7)
		if err := s.BeginEpoch(Succession{Epoch: 8, Index: 11, Term: 2, Addr: "h1:1", Write: func(w io.Writer) error {
			_, err := io.WriteString(w, "state")
			return err
		}}); err != nil {
			t.Fatal(err)
		}
		again()
	})
}
