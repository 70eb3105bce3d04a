package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/sum"
	"github.com/chubbygo/chubby/internal/test/iotrace"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// inOneFile changes snap.db in place, as earlier releases do, which keep all snapshots in that
// file.
func inOneFile(t *testing.T, p *place, f func(tx *bbolt.Tx) error) {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(p.Dir, snapFileName), 0o600, boltOptions())
	if err == nil {
		err = errors.Join(db.Update(f), db.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// addInOneFile adds a snapshot of one chunk to snap.db.
func addInOneFile(t *testing.T, p *place, index uint64, data []byte, complete bool) string {
	t.Helper()
	m := snapMeta{
		Format: storeFormat, ID: fmt.Sprintf("1-%d-EARLIER", index), Made: index, Epoch: 7, Version: raft.SnapshotVersionMax, Index: index, Term: 1,
		Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: testFounding().Servers}), ConfigurationIndex: 1,
		Size: int64(len(data)), Sum: sum.Of(data),
	}
	inOneFile(t, p, func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket([]byte(m.ID))
		if err == nil {
			err = b.Put(logKey(0), append(logKey(chunkSum(m.ID, 0, data)), data...))
		}
		if err == nil && complete {
			err = b.Put(snapMetaKey, sealRecord(mustJSON(m)))
		}
		return err
	})
	return m.ID
}

func closeStore(t *testing.T, s *Store) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// After an upgrade or a downgrade, a node finds the newest snapshot that the other release wrote,
// although the two releases lay out their snapshot files differently.
func TestNewestSnapshotIsFoundAfterUpgradeOrDowngrade(t *testing.T) {
	p := places(t)["dir"]
	closeStore(t, p.founded(t))
	want := map[string][]byte{}
	earlier := func(index uint64) string {
		id := addInOneFile(t, p, index, blob(index, 5000), true)
		want[id] = blob(index, 5000)
		return id
	}
	own := func(s *Store, index uint64) string {
		id := snapshot(t, s, index, 1, blob(index, 5000))
		want[id] = blob(index, 5000)
		return id
	}
	earlier(10)
	a, b := earlier(20), earlier(30)
	addInOneFile(t, p, 40, []byte("half"), false)
	s := p.open(t)
	wantSnapshots(t, s, want, b, a)
	c := own(s, 50)
	wantSnapshots(t, s, want, c, b)
	s = p.reopen(t, s)
	wantSnapshots(t, s, want, c, b)
	d := own(s, 60)
	wantStored(t, s, 2)
	closeStore(t, s)

	inOneFile(t, p, func(tx *bbolt.Tx) error {
		return tx.ForEach(func(id []byte, b *bbolt.Bucket) error {
			if string(id) != d || b.Get(snapMetaKey) == nil {
				t.Errorf("snap.db has %s, want only %s", id, d)
			}
			return nil
		})
	})
	e := earlier(70)
	s = p.open(t)
	wantSnapshots(t, s, want, e, d)
	wantStored(t, s, 1)
}

// A damaged file left over from an earlier Raft snapshot does not prevent a node from starting.
func TestDamagedOlderSnapshotFileIsIgnored(t *testing.T) {
	t.Parallel()
	// The store keeps the previous snapshot as a fallback, and so reads that file at startup too.
	for name, harm := range map[string]func(newest, older string) error{
		"cut off": func(_, older string) error { return os.Truncate(older, 5000) },
		"empty":   func(_, older string) error { return os.Truncate(older, 0) },
		"gone":    func(_, older string) error { return os.Remove(older) },
		"the same as snap.db": func(newest, older string) error {
			return errors.Join(os.Remove(older), copyFile(newest, older))
		},
		"newer than snap.db": func(newest, older string) error {
			return errors.Join(os.Rename(newest, newest+"x"), os.Rename(older, newest), os.Rename(newest+"x", older))
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := places(t)["dir"]
			s := p.founded(t)
			store1(t, s, entries(2, 40, 1))
			first, id := snapshot(t, s, 10, 1, []byte("x")), snapshot(t, s, 20, 1, []byte("x"))
			if name == "newer than snap.db" {
				id = first
			}
			// Kill the store before it records which snapshot the next Open must find (markRecord).
			q := kill(t, p)
			older, err := listOlderSnapFiles(q.Dir)
			if err != nil || len(older) != 1 {
				t.Fatal(older, err)
			}
			theirs := filepath.Join(q.Dir, "snap.db.older")
			if err := errors.Join(harm(filepath.Join(q.Dir, snapFileName), filepath.Join(q.Dir, older[0])), os.WriteFile(theirs, nil, 0o600)); err != nil {
				t.Fatal(err)
			}
			s = q.open(t)
			if err := os.Remove(theirs); err != nil {
				t.Errorf("a file of somebody else: %v", err)
			}
			wantSnapshots(t, s, map[string][]byte{id: []byte("x")}, id)
			wantStored(t, s, 1)
		})
	}
}

// When the newest snapshot is lost, Open refuses the data directory, and the repair (Salvage)
// recovers the data from the previous snapshot and the log.
func TestSalvageFallsBackToOlderSnapshot(t *testing.T) {
	p := places(t)["dir"]
	s := p.founded(t)
	store1(t, s, entries(2, 40, 1))
	snapshot(t, s, 20, 1, blob(1, 20*testChunk))
	snapshot(t, s, 30, 1, blob(2, testChunk))
	path := filepath.Join(p.Dir, snapFileName)
	if err := errors.Join(s.Logs().DeleteRange(1, 15), s.Close(), os.Remove(path), createEmptySnapFile(path)); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(p.config()); !errors.Is(err, fault.ErrCorrupt) {
		t.Fatalf("open: %v, want ErrCorrupt", err)
	}
	var snapped, last uint64
	if err := Salvage(p.Dir, begunAnew(&snapped, &last)); err != nil || snapped != 20 || last != 40 {
		t.Errorf("there are a snapshot of %d and entries up to %d, %v", snapped, last, err)
	}
}

// A node's existing snapshot is still intact after a disaster recovery (Recover) fails halfway
// through replacing it.
func TestInterruptedRecoverKeepsOldSnapshot(t *testing.T) {
	both(t, func(t *testing.T, p *place) {
		s := p.founded(t)
		s.snap.chunkBytes = snapChunkBytes
		data := blob(1, snapSlackBytes+1<<10)
		id := snapshot(t, s, 10, 1, data)
		s.config.InjectError = func(op string) error {
			if op == "meta" {
				return errInjected
			}
			return nil
		}
		if err := s.BeginEpoch(succession(11)); !errors.Is(err, errInjected) {
			t.Fatal(err)
		}
		wantSnapshots(t, p.reopen(t, s), map[string][]byte{id: data}, id)
	})
}

// A node whose directory was removed or replaced stops at its next snapshot, and does not touch the
// files of the node that now uses the path.
func TestNodeStopsIfItsDirectoryIsReplaced(t *testing.T) {
	for name, again := range map[string]bool{"removed": false, "replaced": true} {
		t.Run(name, func(t *testing.T) {
			p := places(t)["dir"]
			s := p.founded(t)
			// Renaming the directory has the same effect as removing it. Windows allows neither
			// while the files are open.
			if err := os.Rename(p.Dir, p.Dir+".away"); err != nil {
				t.Skip(err)
			}
			var theirs string
			if again {
				o := (&place{Config: Config{Dir: p.Dir, ID: "n9", Cell: "c"}}).founded(t)
				snapshot(t, o, 1, 1, []byte("theirs"))
				closeStore(t, o)
				theirs = filesOf(t, p.Dir)
			}
			if err := trySnapshot(s, 1); !errors.Is(err, errDirReplaced) {
				t.Fatalf("the next snapshot: %v, want errReplaced", err)
			}
			if err := <-p.failed; !errors.Is(err, errDirReplaced) {
				t.Errorf("the node ends with %v", err)
			}
			if again && filesOf(t, p.Dir) != theirs {
				t.Error("the other node's files have changed")
			}
		})
	}
}

// trySnapshot writes a snapshot as raft does.
func trySnapshot(s *Store, index uint64) error {
	k, err := s.Snapshots().Create(1, index, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		return err
	}
	if _, err := k.Write(blob(index, (snapBatchChunks+1)*testChunk)); err != nil {
		return errors.Join(err, k.Cancel())
	}
	return k.Close()
}

// A power cut never loses a node's newest completed snapshot, even after a failed fsync.
func TestCompletedSnapshotsSurvivePowerCuts(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	if testing.Short() {
		t.Skip("opens a great many directories")
	}
	// The test traces a child process that writes snapshots, and simulates a power cut after each
	// sync and rename.
	const name = "CHUBBYTEST_SNAPSHOTS"
	if dir := os.Getenv(name); dir != "" {
		s := (&place{Config: Config{Dir: filepath.Join(dir, "a"), ID: "n1", Cell: "c"}}).founded(t)
		for index := uint64(1); index <= 4; index++ {
			if trySnapshot(s, index) == nil {
				_, _ = os.Stdout.Write([]byte{0, byte(index)})
			}
		}
		os.Exit(0) // exit without closing the store, as if killed
	}
	shelf, err := filepath.EvalSymlinks(newPowerCut(t, 0).shelf)
	if err != nil {
		t.Fatal(err)
	}
	// record runs the child process and returns its file system calls. Sync number fails returns
	// EIO, counting from the first sync of the third snapshot. If fails is 0, no sync fails.
	record := func(fails int) (calls []*iotrace.Call) {
		dir := filepath.Join(shelf, fmt.Sprint("run", fails))
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		files, syncs := 0, 0
		got, err := iotrace.Run(t.Context(), iotrace.Config{
			Args: []string{os.Args[0], "-test.run=^TestCompletedSnapshotsSurvivePowerCuts$"}, Dir: dir, Env: append(os.Environ(), name+"="+dir),
			Fault: func(_ int, c *iotrace.Call) syscall.Errno {
				if made, _ := filepath.Match(snapFileName+".????????????"+tempSuffix, filepath.Base(c.Path)); made && c.Op == iotrace.Create {
					files++
				}
				if files == 3 && c.Op == iotrace.Sync {
					if syncs++; syncs == fails {
						return syscall.EIO
					}
				}
				return 0
			},
		})
		if errors.Is(err, errors.ErrUnsupported) {
			t.Skip("calls cannot be recorded here: ", err)
		}
		if err != nil || got.Exit != 0 {
			t.Fatalf("the process ended with %+v, %v", got, err)
		}
		slices.SortFunc(got.Calls, func(a, b *iotrace.Call) int { return a.End - b.End })
		return slices.DeleteFunc(got.Calls, func(c *iotrace.Call) bool { return c.End == 0 })
	}
	for fails, failed := 0, true; failed; fails++ {
		failed = fails == 0
		disk := iotrace.NewDisk()
		var complete []uint64
		calls := record(fails)
		for i, c := range calls {
			said := c.Op == iotrace.Mark && c.Data[0] == 0
			switch {
			case said:
				complete = append(complete, uint64(c.Data[1]))
			case c.Err == syscall.EIO:
				failed = true
				disk.FailedSync(c)
			case c.Err == 0:
				if err := disk.Do(c); err != nil {
					t.Fatal(err)
				}
			}
			if fails == 0 && len(complete) > 1 && complete[len(complete)-1] < 3 && c.Op != iotrace.Write || said && len(complete) > 2 || i == len(calls)-1 {
				cutSnapshots(t, disk, filepath.Join(shelf, "cut"), complete, fmt.Sprintf("sync %d fails, after %s %s", fails, c.Name, c.Path))
			}
		}
		// If the sync of a new snapshot file fails, only that snapshot is lost. The store stops
		// only if the sync of the directory after the rename fails.
		if i := slices.IndexFunc(calls, func(c *iotrace.Call) bool { return c.Err == syscall.EIO }); i >= 0 {
			want := []uint64{1, 2, 4}
			if calls[i-1].Op == iotrace.Rename {
				want = want[:2]
			}
			if !slices.Equal(complete, want) {
				t.Errorf("sync %d, of %s, fails: snapshots %v are complete, want %v", fails, calls[i].Path, complete, want)
			}
		} else if fails > 0 && fails < 5 {
			t.Errorf("a snapshot has %d syncs", fails-1)
		}
	}
}

// cutSnapshots simulates a power cut for each subset of the unsynced directory changes, and opens
// the result. The store must have two snapshots, including the last one that completed.
func cutSnapshots(t *testing.T, disk *iotrace.Disk, dir string, complete []uint64, when string) {
	t.Helper()
	for subset, names := 0, 0; subset < 1<<names; subset++ {
		names = 0
		if err := disk.Cut(dir, nil, iotrace.Tear{
			Name:  func() bool { names++; return subset>>(names-1)&1 == 1 },
			Write: func(*iotrace.Call) func(int64) bool { return nil },
		}); err != nil {
			t.Fatal(err)
		}
		s, err := Open(Config{Dir: filepath.Join(dir, "a"), ID: "n1", Cell: "c"})
		if err != nil {
			t.Fatalf("%s, names %b: %v", when, subset, err)
		}
		list, err := s.Snapshots().List()
		var found []uint64
		for _, m := range list {
			_, readErr := readSnapshot(s, m.ID)
			found, err = append(found, m.Index), errors.Join(err, readErr)
		}
		if err != nil || len(found) != 2 || !slices.Contains(found, complete[len(complete)-1]) {
			t.Fatalf("%s, names %b: there are snapshots %v, %v; complete were %v", when, subset, found, err, complete)
		}
		if err := errors.Join(s.Close(), os.RemoveAll(dir)); err != nil {
			t.Fatal(err)
		}
	}
}

// Opening a data directory does not modify a snapshot file that the current release wrote.
func TestSnapshotFileIsWrittenOnce(t *testing.T) {
	p := places(t)["dir"]
	s := p.founded(t)
	snapshot(t, s, 10, 1, blob(10, 5000))
	closeStore(t, s)
	writes := func() bool {
		path, past := filepath.Join(p.Dir, snapFileName), time.Unix(1e9, 0)
		if err := os.Chtimes(path, past, past); err != nil {
			t.Fatal(err)
		}
		closeStore(t, p.open(t))
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return !info.ModTime().Equal(past)
	}
	if writes() {
		t.Error("a file of this release was written to")
	}
	// Earlier releases update the file in place, so a failed fsync may have left its header (bolt's
	// meta pages) only in the page cache. Open must write that header again.
	addInOneFile(t, p, 20, blob(20, 5000), true)
	if !writes() {
		t.Error("the meta pages of an earlier release were not written again")
	}
}
