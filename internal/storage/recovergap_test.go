package storage

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
)

// The machine loses its power when the journal has just gone on to its other side, and a page of the side that was still to
// be moved is damaged. Recover may leave out what is behind the gap, and must open the node with the rest.
func TestRecoverOfGapInFullSide(t *testing.T) {
	p := places(t)["dir"]
	if err := p.founded(t).Close(); err != nil { // log.db has entry 1
		t.Fatal(err)
	}
	release := make(chan struct{})
	p.InjectError = func(op string) error {
		if op == "move" {
			<-release
		}
		return nil
	}
	s := p.open(t)
	defer close(release)
	const perRecord, records = 4, 25 // of 25 pages; a side has room for 20
	for i := uint64(2); i < 2+perRecord*records; i += perRecord {
		var l []*raft.Log
		for k := range uint64(perRecord) {
			l = append(l, &raft.Log{Index: i + k, Term: 1, Type: raft.LogCommand, Data: blob(i+k, 25000)})
		}
		store1(t, s, l)
	}
	cut := &place{Config: Config{Dir: filepath.Join(t.TempDir(), "cut"), ID: "n1", Cell: "c"}}
	if err := os.CopyFS(cut.Dir, os.DirFS(p.Dir)); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(filepath.Join(cut.Dir, journalFileName), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	// A node that was closed goes on on the second side. Page 255 there is in the 11th record, which has entries 42 to 45.
	if _, err := f.WriteAt(make([]byte, journalPage), journalPage+journalSide+255*journalPage); err != nil {
		t.Fatal(err)
	}
	if s, err := Open(cut.config()); err == nil {
		t.Fatal("Open took a journal with a gap", s.Close())
	}
	cut.Lossy = true // as Recover opens it
	if first, last := cut.open(t).log.ends(); first != 1 || last != 41 {
		t.Errorf("Recover has entries %d to %d, want 1 to 41", first, last)
	}
}
