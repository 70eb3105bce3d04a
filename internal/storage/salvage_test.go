package storage

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// Recovering a damaged data directory keeps the newest readable snapshot, and the log up to the
// first damaged entry.
func TestRecoverKeepsReadableSnapshotAndLogEntries(t *testing.T) {
	flip := func(b []byte) []byte { b[len(b)-1] ^= 1; return b }
	gone := func([]byte) []byte { return nil }
	for name, c := range map[string]struct {
		table    string
		key      func(older, newest string) string
		damage   func([]byte) []byte
		snapshot string // the snapshot that recovery must use
		last     uint64 // the index of the last entry that must survive
	}{
		"entry behind the snapshots": {tableLog, func(_, _ string) string { return encodeIndexKey(55) }, flip, "newest", 54},
		"entry that is gone":         {tableLog, func(_, _ string) string { return encodeIndexKey(55) }, gone, "newest", 54},
		"the snapshot's last entry":  {tableLog, func(_, _ string) string { return encodeIndexKey(50) }, flip, "newest", 60},
		"newest entry":               {tableLog, func(_, _ string) string { return encodeIndexKey(60) }, gone, "newest", 59},
		"chunk of the newest":        {tableChunks, func(_, newest string) string { return newest + "\x00" + encodeIndexKey(1) }, flip, "older", 60},
		"description of the newest":  {tableSnapMeta, func(_, newest string) string { return newest }, flip, "older", 60},
	} {
		t.Run(name, func(t *testing.T) {
			p := places(t)["memory"]
			s := p.founded(t)
			store1(t, s, entries(2, 60, 1))
			older, newest := snapshot(t, s, 30, 1, []byte("older")), snapshot(t, s, 50, 1, blob(1, 3*testChunk))
			if err := errors.Join(s.Logs().DeleteRange(1, 25), s.Close()); err != nil {
				t.Fatal(err)
			}
			if !p.Disk.Damage(c.table, c.key(older, newest), c.damage) {
				t.Fatal("there is no such thing")
			}
			// Until recovery completes, Open must fail and tell the operator to run Recover.
			refused := func() {
				t.Helper()
				if s, err := Open(p.config()); !errors.Is(err, fault.ErrCorrupt) || !strings.Contains(err.Error(), "Recover") {
					t.Fatalf("open: %v, want ErrCorrupt that names Recover", err)
				} else if err == nil {
					_ = s.Close()
				}
			}
			refused()
			for _, dies := range []bool{true, false} {
				p.Lossy = true
				s := p.open(t)
				var from uint64
				read, last := "", uint64(0)
				if _, err := s.Replay(func(index, _ uint64, r io.Reader) error {
					b, err := io.ReadAll(r)
					from, last = index, index
					read = map[bool]string{true: "older", false: "newest"}[string(b) == "older"]
					return err
				}, func(e *raft.Log) error { last = e.Index; return nil }); err != nil {
					t.Fatal(err)
				}
				if read != c.snapshot || last != c.last {
					t.Errorf("there are the %s snapshot, of %d, and entries up to %d; want the %s one and %d", read, from, last, c.snapshot, c.last)
				}
				if !dies {
					if err := s.Succeed(succession(last + 1)); err != nil {
						t.Fatal(err)
					}
				}
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				p.Lossy = false
				if dies {
					refused()
				}
			}
			s = p.open(t)
			if covered, _ := s.Covered(); covered <= 60 {
				t.Errorf("the new state is that of %d, and the log went to 60", covered)
			}
			wantLog(t, s, 0, 0, nil)
		})
	}
}

func succession(index uint64) Succession {
	return Succession{Epoch: 8, Index: index, Term: 2, Addr: "h1:1", Write: func(w io.Writer) error {
		_, err := io.WriteString(w, "state")
		return err
	}}
}

// A corrupt Raft log entry does not prevent a node from starting if the node has a snapshot that is
// newer than the entry.
func TestDamagedEntryBelowSnapshotIsDropped(t *testing.T) {
	// The damaged entry and all earlier entries are discarded. Later entries must be kept.
	both(t, func(t *testing.T, p *place) {
		s := p.founded(t)
		store1(t, s, entries(2, 60, 1))
		snapshot(t, s, 50, 1, blob(1, 3*testChunk))
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if p.Dir == "" {
			p.Disk.Damage(tableLog, encodeIndexKey(45), func([]byte) []byte { return nil })
			p.Disk.Damage(tableLog, encodeIndexKey(20), func(b []byte) []byte { b[30] ^= 1; return b })
		} else {
			path := filepath.Join(p.Dir, LogFileName)
			b, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			// Damage every copy, because bolt's freed pages may contain the entry too.
			for i := bytes.Index(b, []byte("entry 45 ")); i >= 0; i = bytes.Index(b, []byte("entry 45 ")) {
				b[i]++
			}
			if err := os.WriteFile(path, b, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		for range 2 {
			s = p.open(t)
			wantLog(t, s, 46, 60, constant(1))
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// A crashed node refuses to start if a damaged or missing file may have cost it Raft log entries.
func TestOpenRefusesJournalLossThatMayLoseEntries(t *testing.T) {
	header := func(path string) error {
		b, err := os.ReadFile(path)
		if err == nil {
			clear(b[:journalPage])
			err = os.WriteFile(path, b, 0o600)
		}
		return err
	}
	for name, c := range map[string]struct {
		closed bool // the store is closed and reopened before the kill
		harm   func(path string) error
		opens  bool
		left   uint64 // the index of the last entry that must survive; 0 for none
	}{
		"killed, header damaged":               {false, header, true, 20},
		"killed, header and note damaged":      {false, func(path string) error { return errors.Join(header(path), os.Remove(path+".newest")) }, false, 20},
		"killed, missing":                      {false, os.Remove, false, 0},
		"closed, opened again, killed":         {true, os.Remove, false, 20},
		"killed, cut off":                      {false, func(path string) error { return os.Truncate(path, 15*journalPage) }, false, 14},
		"closed, opened again, header damaged": {true, header, true, 20},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := places(t)["dir"]
			s := p.founded(t)
			for i := uint64(2); i <= 20; i++ {
				// Each entry becomes a one-page journal record, like the bootstrap entry.
				store1(t, s, entries(i, i, 1))
			}
			if c.closed {
				s = p.reopen(t, s)
			}
			q := kill(t, p)
			if err := errors.Join(s.Close(), c.harm(filepath.Join(q.Dir, journalFileName))); err != nil {
				t.Fatal(err)
			}
			s, err := Open(q.config())
			if c.opens != (err == nil) || err != nil && !errors.Is(err, fault.ErrCorrupt) {
				t.Fatalf("open: %v", err)
			}
			if err != nil {
				q.Lossy = true
				s = q.open(t)
			}
			if c.left == 0 {
				if _, err := s.Replay(nil, func(*raft.Log) error { return nil }); !errors.Is(err, fault.ErrCorrupt) {
					t.Errorf("there is something of nothing: %v", err)
				}
			} else {
				wantLog(t, s, 1, c.left, constant(1))
			}
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}
