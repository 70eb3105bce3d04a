package member

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"
)

// A re-elected Raft leader refuses to append a command to its log if it accepted that command
// during an earlier term as leader.
func TestLogRefusesEntryAdmittedInEarlierTerm(t *testing.T) {
	l := raftLog{raft.NewInmemStore(), func() (uint64, uint64) { return 0, 0 }, func(uint64) uint64 { return 0 }, new(atomic.Bool), func() uint64 { return 0 }, nil}
	entry := func(index, term, admitted uint64) *raft.Log {
		e := markWithTerm(admitted, []byte("x"))
		e.Index, e.Term = index, term
		return &e
	}
	if err := l.StoreLogs([]*raft.Log{entry(1, 3, 3), {Index: 2, Term: 3, Type: raft.LogNoop, Extensions: make([]byte, 8)}}); err != nil {
		t.Fatal(err)
	}
	if err := l.StoreLogs([]*raft.Log{entry(3, 5, 5), entry(4, 5, 3)}); !errors.Is(err, errFormerTerm) {
		t.Errorf("an entry that term 3 admitted, in term 5: %v", err)
	}
	if last, _ := l.LastIndex(); last != 2 {
		t.Errorf("the log ends at %d, want 2", last)
	}
	var stored raft.Log
	if err := l.GetLog(1, &stored); err != nil || stored.Extensions != nil {
		t.Errorf("the mark is stored: %v, %v", stored.Extensions, err)
	}
}

// Compacting the Raft log after a snapshot keeps some older entries so that followers can catch up.
func TestCompactionKeepsTrailingEntries(t *testing.T) {
	const last = 400
	for _, c := range []struct {
		name                                 string
		covered, owed, from, to, first, last uint64
	}{
		{"raft would keep none below", 100, 0, 1, 100, 100 - trailingFloor + 1, last},
		{"raft keeps more", 300, 0, 1, 144, 145, last},
		{"somebody catches up", 300, 200, 1, 144, 145, last},
		{"somebody needs more", 300, 350, 1, 144, 51, last},
		{"a snapshot of little", trailingFloor - 1, 0, 1, trailingFloor - 1, 1, last},
		// Deletions other than compaction remove exactly the requested range.
		{"not the leader's", 100, 0, 90, last, 1, 89},
		{"everything", last, 0, 1, last, 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := raftLog{raft.NewInmemStore(), func() (uint64, uint64) { return c.covered, 1 }, func(uint64) uint64 { return c.owed }, new(atomic.Bool), func() uint64 { return 0 }, nil}
			for i := uint64(1); i <= last; i++ {
				if err := l.StoreLog(&raft.Log{Index: i, Term: 1}); err != nil {
					t.Fatal(err)
				}
			}
			if err := l.DeleteRange(c.from, c.to); err != nil {
				t.Fatal(err)
			}
			first, _ := l.FirstIndex()
			if end, _ := l.LastIndex(); first != c.first || end != c.last {
				t.Errorf("entries %d to %d are left, want %d to %d", first, end, c.first, c.last)
			}
		})
	}
}
