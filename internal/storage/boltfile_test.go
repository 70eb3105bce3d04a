package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// TestStoreTwoNames opens a directory whose log.db another store has open under another name.
func TestStoreTwoNames(t *testing.T) {
	t.Parallel()
	links := t.TempDir() // removed after the store is closed, since Windows deletes no open file
	p := places(t)["dir"]
	s := p.founded(t)
	all := []string{LogFileName, snapFileName, journalFileName}
	var cases sync.WaitGroup // run at once, because each waits a second for bolt's lock
	run := func(name string, f func(*testing.T)) { cases.Go(func() { t.Run(name, f) }) }
	for name, c := range map[string]struct {
		files []string
		link  func(from, to string) error
	}{"all hard": {all, os.Link}, "all symbolic": {all, os.Symlink}, "log.db": {all[:1], os.Link}} {
		run(name, func(t *testing.T) {
			q := places(t)["dir"]
			q.Dir = filepath.Join(links, name)
			if err := os.MkdirAll(q.Dir, 0o700); err != nil {
				t.Fatal(err)
			}
			for _, f := range c.files {
				if err := c.link(filepath.Join(p.Dir, f), filepath.Join(q.Dir, f)); err != nil {
					t.Skip(err)
				}
			}
			if _, err := Open(q.config()); !errors.Is(err, fault.ErrInUse) {
				t.Errorf("open: %v, want ErrInUse", err)
			}
		})
	}
	cases.Wait()
	store1(t, s, entries(2, 3, 1))
}

// TestStoreFileShrinks takes the end of a file away while it is mapped: bolt's reads fault, as they
// do when a disk cannot be read. The process lives, the store has failed, and close returns and
// lets go of the directory.
func TestStoreFileShrinks(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if runtime.GOOS == "windows" {
		t.Skip("Windows lets nobody cut a file that is mapped")
	}
	t.Parallel()
	var all sync.WaitGroup // at once, however many cores there are: they mostly wait for bolt
	defer all.Wait()
	run := func(name string, f func(*testing.T)) { all.Go(func() { t.Run(name, f) }) }
	for name, c := range map[string]struct {
		file string
		do   func(t *testing.T, s *Store)
	}{
		"vote": {LogFileName, func(_ *testing.T, s *Store) { _ = s.Stable().SetUint64([]byte(raftTerm), 9) }},
		"move": {LogFileName, func(_ *testing.T, s *Store) { _ = s.Logs().DeleteRange(9, 10) }},
		"read": {LogFileName, func(_ *testing.T, s *Store) { s.log.ring.clear(); _ = s.Logs().GetLog(3, new(raft.Log)) }},
		"snapshot": {snapFileName, func(t *testing.T, s *Store) {
			if _, err := readSnapshot(s, s.snap.newestMeta().ID); !errors.Is(err, fault.ErrCorrupt) {
				t.Errorf("read: %v, want ErrCorrupt", err)
			}
		}},
	} {
		for _, size := range []int64{4096, 8192} { // with and without the newest meta page
			run(fmt.Sprintf("%s/%d", name, size), func(t *testing.T) {
				p := places(t)["dir"]
				s := p.founded(t)
				store1(t, s, entries(2, 10, 1))
				snapshot(t, s, 5, 1, blob(1, 30*testChunk))
				s = p.reopen(t, s)
				if err := os.Truncate(filepath.Join(p.Dir, c.file), size); err != nil {
					t.Fatal(err)
				}
				done := make(chan struct{})
				go func() { defer close(done); c.do(t, s) }()
				<-done
				start := time.Now()
				err := s.Close()
				t.Logf("%v; closed in %v: %v", s.err(), time.Since(start), err)
				if _, err := Open(p.config()); !errors.Is(err, fault.ErrCorrupt) {
					t.Errorf("open: %v, want ErrCorrupt", err)
				}
			})
		}
	}
}

// TestStoreWithoutFreelist opens files of the first builds, which had no list of free pages.
func TestStoreWithoutFreelist(t *testing.T) {
	p := places(t)["dir"]
	s := p.founded(t)
	store1(t, s, entries(2, 200, 1))
	snapshot(t, s, 50, 1, blob(1, 30*testChunk))
	snapshot(t, s, 60, 1, blob(2, 30*testChunk))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{LogFileName, snapFileName} {
		path := filepath.Join(p.Dir, name)
		db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoFreelistSync: true})
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(db.Update(func(*bbolt.Tx) error { return nil }), db.Close()); err != nil {
			t.Fatal(err)
		}
		if list := freelistOf(t, path); list != boltNoFreelist {
			t.Fatalf("%s has a list of free pages, at page %d", name, list)
		}
	}
	s = p.open(t)
	wantLog(t, s, 1, 200, constant(1))
	for range 2 {
		store1(t, s, entries(s.lastIndex()+1, s.lastIndex()+20, 1))
		s = p.reopen(t, s)
	}
	if list := freelistOf(t, filepath.Join(p.Dir, LogFileName)); list == boltNoFreelist {
		t.Error("log.db still has no list of free pages")
	}
}

func freelistOf(t *testing.T, path string) uint64 {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}
	_, list, err := (&boltChecker{f: f, name: path}).checkMetaPages(info.Size())
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// TestBoltFreelist puts pages that are in use into a list of free pages, one after the other.
func TestBoltFreelist(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	p := places(t)["dir"]
	s := p.founded(t)
	store1(t, s, entries(2, 500, 1))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(p.Dir, LogFileName)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	any := func(_, _ []byte) error { return nil }
	check := func(b []byte) error { return checkBoltPages(bytes.NewReader(b), int64(len(b)), LogFileName, any) }
	if err := check(whole); err != nil {
		t.Fatal(err)
	}
	page := int(freelistOf(t, path)) * os.Getpagesize()
	n := int(binary.NativeEndian.Uint16(whole[page+10:]))
	if n == 0 {
		t.Fatal("no page is free")
	}
	free := map[uint64]bool{}
	for i := range n {
		free[binary.NativeEndian.Uint64(whole[page+boltPageHeader+8*i:])] = true
	}
	for id := range uint64(30) {
		b := bytes.Clone(whole)
		binary.NativeEndian.PutUint64(b[page+boltPageHeader:], id)
		if err := check(b); err == nil && !free[id] {
			t.Errorf("page %d is in use and free", id)
		}
	}
}

// TestStoreUnreadable reads from a disk that says it cannot: that is no damage, whose cure would be
// to remove everything.
func TestStoreUnreadable(t *testing.T) {
	err := checkBoltPages(unreadableFile{}, 1<<20, LogFileName, nil)
	if _, journal := scanJournal(unreadableFile{}, 1, journalSideBytes); errors.Is(journal, fault.ErrCorrupt) || !errors.Is(journal, errInjected) {
		t.Errorf("journal: %v", journal)
	}
	if errors.Is(err, fault.ErrCorrupt) || !errors.Is(err, errInjected) {
		t.Errorf("log.db: %v", err)
	}
}

type unreadableFile struct{}

func (unreadableFile) ReadAt([]byte, int64) (int, error) { return 0, errInjected }
