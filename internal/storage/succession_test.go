package storage

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// TestRecoverDiesAtItsEnd loses an entry that log.db speaks of, and ends the process when Recover is done but for closing the
// files. What it left opens.
func TestRecoverDiesAtItsEnd(t *testing.T) {
	p := places(t)["dir"]
	s := p.founded(t)
	store1(t, s, entries(2, 10, 1))
	store1(t, s, entries(11, 11, 1))
	s.log.mu.Lock()
	mark := markRecord{index: s.log.last.Load(), chain: s.log.chain}
	s.log.mu.Unlock()
	if err := s.log.setMark(mark); err != nil {
		t.Fatal(err)
	}
	q := kill(t, p)
	path := filepath.Join(q.Dir, journalFileName)
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	b[bytes.LastIndex(b, []byte("entry 11"))]++
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(q.config()); !errors.Is(err, fault.ErrCorrupt) {
		t.Fatalf("open: %v, want ErrCorrupt", err)
	}
	c := q.config()
	c.Lossy = true
	recovering, err := Open(c)
	if err != nil {
		t.Fatal(err)
	}
	if err := recovering.Succeed(Succession{Epoch: 8, Index: 11, Term: 2, Addr: "h1:1", Write: func(w io.Writer) error {
		_, err := io.WriteString(w, "state")
		return err
	}}); err != nil {
		t.Fatal(err)
	}
	if last := recovering.lastIndex(); last != 10 {
		t.Errorf("the log ends at %d, want 10", last)
	}
	left := kill(t, q)
	if err := recovering.Close(); err != nil {
		t.Fatal(err)
	}
	if s, err = Open(left.config()); err != nil {
		t.Fatalf("after the end of Recover: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}
