package storage

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"testing"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// The Raft storage loads data from disk with read calls instead of page faults, because a page
// fault on a hung disk could freeze the whole process.
func TestStoreCallsCauseNoMajorPageFaults(t *testing.T) {
	// The test evicts the files from the page cache, and counts the faults of this thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	dir := t.TempDir()
	log, err := openBoltLog(filepath.Join(dir, LogFileName))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = log.Close() }() // The test does not depend on the result of Close.
	// raft-boltdb has no method that returns its database.
	logDB := (*bbolt.DB)(reflect.ValueOf(log.BoltStore).Elem().FieldByName("conn").UnsafePointer())
	if err := createEmptySnapFile(filepath.Join(dir, snapFileName)); err != nil {
		t.Fatal(err)
	}
	snaps, err := openSnapDir(dir, log)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = snaps.close() }()
	chunks := func(n int) (c [][]byte) {
		for i := range n {
			c = append(c, blob(uint64(i), 9000))
		}
		return c
	}
	names := []string{"a", "b", "c", "d", "e"}
	add := func(from, to uint64) error {
		var list []*raft.Log
		for i := from; i <= to; i++ {
			size := 400
			if i%30 == 0 {
				size = 30000
			}
			list = append(list, &raft.Log{Index: i, Term: 1, Data: blob(i, size)})
		}
		return log.StoreLogs(list)
	}
	if err := add(1, 2000); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if err := snaps.appendChunks(name, 0, chunks(100)); err != nil {
			t.Fatal(err)
		}
	}
	if err := snaps.complete("a", []byte("x")); err != nil {
		t.Fatal(err)
	}

	faults := func(f func() error) int64 {
		t.Helper()
		var before, after unix.Rusage
		if err := unix.Getrusage(unix.RUSAGE_THREAD, &before); err != nil {
			t.Fatal(err)
		}
		if err := f(); err != nil {
			t.Fatal(err)
		}
		if err := unix.Getrusage(unix.RUSAGE_THREAD, &after); err != nil {
			t.Fatal(err)
		}
		return after.Majflt - before.Majflt
	}
	forget := func(db *bbolt.DB, file *os.File) {
		t.Helper()
		info, err := file.Stat()
		if err != nil {
			t.Fatal(err)
		}
		if _, _, errno := unix.Syscall(unix.SYS_MADVISE, db.Info().Data, uintptr(info.Size()), unix.MADV_DONTNEED); errno != 0 {
			t.Fatal(errno)
		}
		if err := unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
			t.Fatal(err)
		}
	}
	forget(logDB, log.handle.file)
	if faults(func() error { return log.BoltStore.GetLog(1000, new(raft.Log)) }) == 0 {
		t.Skip("the kernel does not forget this file")
	}

	for name, call := range map[string]func(try uint64) error{
		"an old entry":   func(try uint64) error { return log.GetLog(1000+250*try, new(raft.Log)) },
		"the last index": func(uint64) error { _, err := log.LastIndex(); return err },
		"new entries":    func(try uint64) error { return add(2001+100*try, 2100+100*try) },
		"a vote":         func(uint64) error { return log.Set(keyVote, []byte("x")) },
		"a compaction":   func(try uint64) error { return log.DeleteRange(1+200*try, 200+200*try) },
		"another leader": func(uint64) error {
			last, err := log.LastIndex()
			return errors.Join(err, log.DeleteRange(last-90, last))
		},
		"a chunk":            func(try uint64) error { _, err := snaps.readChunk("a", 30*try); return err },
		"more of a snapshot": func(try uint64) error { return snaps.appendChunks("b", 100+8*try, chunks(8)) },
		"a complete snapshot": func(try uint64) error {
			return errors.Join(snaps.retainNewest(), snaps.complete(names[2+try], []byte("x")))
		},
	} {
		// Try up to three times, because a fault may also come from loading the test binary's own
		// pages.
		n := int64(1)
		for try := uint64(0); n > 0 && try < 3; try++ {
			forget(logDB, log.handle.file)
			for _, w := range snaps.writers {
				forget(w.db, w.handle.file)
			}
			closed, err := os.Open(snaps.path(snaps.names["a"]))
			if err == nil {
				err = errors.Join(unix.Fadvise(int(closed.Fd()), 0, 0, unix.FADV_DONTNEED), closed.Close())
			}
			if err != nil {
				t.Fatal(err)
			}
			n = faults(func() error { return call(try) })
		}
		if n > 0 {
			t.Errorf("%s: %d pages come from the disk while mapped memory is touched", name, n)
		}
	}
}
