package storage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/chubbygo/chubby/internal/test/iotrace"
)

// A node can still open its data directory after a failed fsync, a restart and then a power cut.
func TestDataSurvivesPowerCutAfterFailedFsync(t *testing.T) {
	const name = "CHUBBYTEST_FAILED_SYNC"
	if dir := os.Getenv(name); dir != "" {
		p := &place{Config: Config{Dir: filepath.Join(dir, "a"), ID: "n1", Cell: "c"}}
		snapshot(t, p.open(t), 30, 1, blob(3, 3*testChunk))
		return
	}
	shelf, err := filepath.EvalSymlinks(newPowerCut(t, 0).shelf)
	if err != nil {
		t.Fatal(err)
	}
	p := &place{Config: Config{Dir: filepath.Join(shelf, "a"), ID: "n1", Cell: "c"}}
	s := p.founded(t)
	store1(t, s, entries(2, 40, 1))
	oldest := snapshot(t, s, 10, 1, blob(1, 3*testChunk))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	addInOneFile(t, p, 20, blob(2, 3*testChunk), true)

	durable := map[string][]byte{}
	read := func(name string) []byte {
		t.Helper()
		b, err := os.ReadFile(filepath.Join(p.Dir, name))
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	// unsynced runs a transaction on a file, and records in durable what the disk would hold if the
	// transaction's bbolt meta page had never reached it.
	unsynced := func(name string, transaction func() error) {
		t.Helper()
		before := read(name)
		if err := transaction(); err != nil {
			t.Fatal(err)
		}
		durable[name] = read(name)
		if copy(durable[name], before[:2*os.Getpagesize()]); bytes.Equal(durable[name], read(name)) {
			t.Fatalf("nothing has happened to %s", name)
		}
	}
	log, err := openBoltLog(filepath.Join(p.Dir, LogFileName))
	if err != nil {
		t.Fatal(err)
	}
	unsynced(LogFileName, log.markComplete)
	// Act like an earlier release, which modifies the snapshot file in place.
	unsynced(snapFileName, func() error {
		inOneFile(t, p, func(tx *bbolt.Tx) error { return tx.DeleteBucket([]byte(oldest)) })
		return nil
	})
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
	durable[journalFileName], durable[journalNoteName] = read(journalFileName), read(journalNoteName)

	got, err := iotrace.Run(t.Context(), iotrace.Config{
		Args: []string{os.Args[0], "-test.run=^TestDataSurvivesPowerCutAfterFailedFsync$"}, Dir: shelf, Env: append(os.Environ(), name+"="+shelf),
	})
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip("calls cannot be recorded here: ", err)
	}
	if err != nil || got.Exit != 0 {
		t.Fatalf("the process ended with %+v, %v", got, err)
	}
	disk := iotrace.NewDisk()
	calls := []*iotrace.Call{{Op: iotrace.Mkdir, Path: "a"}}
	for name, b := range durable {
		path := filepath.Join("a", name)
		calls = append(calls, &iotrace.Call{Op: iotrace.Create, Path: path}, &iotrace.Call{Op: iotrace.Write, Path: path, Data: b, End: -1}, &iotrace.Call{Op: iotrace.Sync, Path: path})
	}
	calls = append(calls, &iotrace.Call{Op: iotrace.Sync, Path: "a"}, &iotrace.Call{Op: iotrace.Sync, Path: "."})
	// Simulate a power cut at each sync of a database file by the process that reopened the
	// directory.
	cuts := map[string]int{}
	for _, c := range append(calls, got.Calls...) {
		if file := filepath.Base(c.Path); c.Start > 0 && c.Op == iotrace.Sync && strings.HasSuffix(file, ".db") {
			cuts[file]++
			q := &place{Config: Config{Dir: filepath.Join(shelf, fmt.Sprint("cut", len(cuts), cuts[file]), "a"), ID: "n1", Cell: "c"}}
			if err := disk.Cut(filepath.Dir(q.Dir), nil, iotrace.Tear{
				Name: func() bool { return true },
				Write: func(c *iotrace.Call) func(int64) bool {
					return func(int64) bool { return c.Offset >= int64(2*os.Getpagesize()) }
				},
			}); err != nil {
				t.Fatal(err)
			}
			s, err := Open(q.config())
			if err == nil {
				err = s.Close()
			}
			if err != nil {
				t.Errorf("the power fails at sync %d of %s: %v", cuts[file], file, err)
			}
		}
		if c.Op != iotrace.Mark && c.Err == 0 {
			if err := disk.Do(c); err != nil {
				t.Fatal(err)
			}
		}
	}
	if cuts[LogFileName] < 3 || cuts[snapFileName] < 1 {
		t.Errorf("there were %v syncs", cuts)
	}
}
