package storage

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/sum"
)

// Salvage repairs a directory that Open refuses as damaged. It builds a temporary directory from
// everything that can be read in any page of the files, and calls recover on it. If recover returns
// nil, the new files replace the old ones, which stay beside them with the suffix ".damaged". On an
// error nothing has changed.
//
// The values identify themselves: each has a checksum, and an entry's chain checksum also covers
// the entries before it. So a damaged page that only pointed to other pages loses nothing. An entry
// that is damaged in log.db may be intact in the journal.
//
// Only another Recover can open a directory in that state.
func Salvage(dir string, recover func(dir string) error) error {
	return withSalvagedCopy(dir, func(temp string) error {
		err := recover(temp)
		if err == nil {
			err = replaceFiles(dir, temp)
		}
		return err
	})
}

// ReadSalvaged is like Salvage, but only for reading: the directory does not change, whatever use
// does.
func ReadSalvaged(dir string, use func(dir string) error) error { return withSalvagedCopy(dir, use) }

func withSalvagedCopy(dir string, use func(dir string) error) error {
	temp := filepath.Join(dir, RestoreTemp) // if this process dies, the next open removes it
	err := errors.Join(os.RemoveAll(temp), os.Mkdir(temp, 0o700))
	if err == nil {
		err = copyReadable(dir, temp)
	}
	if err == nil {
		err = use(temp)
	}
	if d := (recoverableError{}); errors.As(err, &d) {
		err = d.error // drop the advice to use Recover, which has just failed
	}
	return errors.Join(err, os.RemoveAll(temp))
}

// copyReadable fills the directory temp with what can be read in dir: the node's identity, its
// newest intact snapshot, and the entries that follow that snapshot.
func copyReadable(dir, temp string) error {
	oldPath := func(name string) string {
		if n := findInterruptedRecover(dir); n > 0 {
			name = damagedFileName(name, n)
		}
		return filepath.Join(dir, name)
	}
	f, size, err := openWithSize(oldPath(LogFileName))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // the file was only read
	found := salvagedLog{
		records:  map[string][]byte{},
		journals: map[string]bool{},
		entries:  map[uint64][]*foundEntry{},
	}
	newPageScanner(f, size).visitAll(found.addBoltValue)
	if err := found.addJournal(oldPath(journalFileName)); err != nil {
		return err
	}
	b, ok := unsealRecord(found.records[string(keyIdentity)])
	if !ok {
		return Corruptf(LogFileName, "record %q is nowhere in it", keyIdentity)
	}
	identity, err := parseIdentity(b)
	if err != nil {
		return err
	}
	snapFiles, err := listOlderSnapFiles(dir)
	if err != nil {
		return err
	}
	for i, name := range snapFiles {
		snapFiles[i] = filepath.Join(dir, name)
	}
	snapFiles = append(snapFiles, oldPath(snapFileName))
	covered, coveredTerm, err := salvageSnapshot(snapFiles, filepath.Join(temp, snapFileName), identity.Epoch)
	if err != nil {
		return err
	}
	run := found.newestRun(covered, coveredTerm)
	if mark := found.mark(); covered == 0 && len(run) > 0 && run[len(run)-1].index < mark.snap {
		run = nil // the entries are older than a lost snapshot, perhaps much older
	}
	vote := found.vote()
	vote.term = max(vote.term, coveredTerm)
	if len(run) > 0 {
		vote.term = max(vote.term, run[len(run)-1].term)
	}
	to, err := openBoltLog(filepath.Join(temp, LogFileName))
	if err != nil {
		return err
	}
	return errors.Join(
		to.Set(keyIdentity, found.records[string(keyIdentity)]),
		to.Set(keyVote, sealRecord(vote.encode())),
		to.Set(keyMark, sealRecord(markRecord{}.encode())),
		writeBoot(to, bootRecord{state: bootLost}), // any entry may be missing
		copyEntries(f, run, to),
		to.Close(),
	)
}

// copyEntries stores the entries that were found in log.db or its journal, about 2 MiB per
// transaction.
func copyEntries(from io.ReaderAt, run []*foundEntry, to raft.LogStore) error {
	var batch []*raft.Log
	size := 0
	for i, found := range run {
		e := found.entry
		if e == nil {
			b := make([]byte, found.size)
			// The scan took bytes past the end of a truncated file for zeros, and the entry's
			// checksum was right with them.
			if _, err := from.ReadAt(b, found.at); err != nil && !errors.Is(err, io.EOF) {
				return err
			}
			e, _ = parseBoltEntry(b) // it parsed before, and Open verifies it again
		}
		batch, size = append(batch, e), size+int(entryBytes(e))
		if size > moveBatchBytes || i == len(run)-1 {
			if err := to.StoreLogs(batch); err != nil {
				return err
			}
			batch, size = nil, 0
		}
	}
	return nil
}

// salvageSnapshot writes the epoch's newest intact snapshot from the given files to the file to,
// and returns the index and term of the snapshot's last entry. If there is none, it writes an empty
// file. It tries only as many snapshots as a store keeps, because free pages may hold much older
// ones.
func salvageSnapshot(from []string, to string, epoch uint64) (index, term uint64, err error) {
	found := foundSnapshots{epoch: epoch, chunks: map[uint64][]*io.SectionReader{}}
	for _, path := range from {
		f, size, err := openWithSize(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return 0, 0, err
		}
		defer func() { _ = f.Close() }() // the file was only read
		newPageScanner(f, size).visitAll(func(key, value []byte, at int64) {
			found.addBoltValue(key, value, io.NewSectionReader(f, at, int64(len(value))))
		})
	}
	slices.SortFunc(found.list, func(a, b foundSnapshot) int { return newerFirst(a.snapMeta, b.snapMeta) })
	for _, s := range found.list[:min(len(found.list), snapshotsKept)] {
		w, err := newSnapWriter(to)
		if err != nil {
			return 0, 0, err
		}
		if err = w.copySnapshot(s.ID, s.sealed, found.chunkSource(s.snapMeta)); !errors.Is(err, fault.ErrCorrupt) {
			return s.Index, s.Term, errors.Join(err, w.close())
		}
		if err := w.discard(); err != nil {
			return 0, 0, err
		}
	}
	return 0, 0, createEmptySnapFile(to)
}

// foundSnapshots collects the descriptions and chunks that can be read from the pages of snapshot
// files.
type foundSnapshots struct {
	epoch  uint64
	list   []foundSnapshot                // descriptions of the snapshots of the wanted epoch
	chunks map[uint64][]*io.SectionReader // possible chunks of all snapshots, by chunk number
}

// foundSnapshot is the description of a snapshot, with its stored form.
type foundSnapshot struct {
	*snapMeta
	sealed []byte
}

// addBoltValue keeps a value if it may be a chunk, or if it is a description that was not found
// before.
func (f *foundSnapshots) addBoltValue(key, value []byte, place *io.SectionReader) {
	if len(key) == 8 && len(value) > 8 {
		number := binary.BigEndian.Uint64(key)
		f.chunks[number] = append(f.chunks[number], place)
		return
	}
	b, ok := unsealRecord(value)
	var named struct{ ID string }
	if !ok || !bytes.Equal(key, snapMetaKey) || json.Unmarshal(b, &named) != nil {
		return
	}
	m, err := decodeSnapMeta(snapRecord{id: named.ID, meta: value})
	if err != nil || m.Epoch != f.epoch {
		return
	}
	if !slices.ContainsFunc(f.list, func(o foundSnapshot) bool { return o.ID == m.ID }) {
		f.list = append(f.list, foundSnapshot{m, bytes.Clone(value)})
	}
}

// chunkSource returns a function that supplies the chunks of snapshot m to snapWriter.copySnapshot.
// The function returns ErrCorrupt if a chunk is missing or damaged.
func (f *foundSnapshots) chunkSource(m *snapMeta) func(number uint64) ([]byte, error) {
	total, size := sum.New(), int64(0)
	return func(number uint64) ([]byte, error) {
		if size == m.Size && total.Sum64() == m.Sum {
			return nil, nil
		}
		for _, c := range f.chunks[number] {
			b := make([]byte, c.Size())
			if _, err := c.ReadAt(b, 0); err == nil && binary.BigEndian.Uint64(b) == chunkSum(m.ID, number, b[8:]) {
				_, _ = total.Write(b[8:]) // a hash's Write never fails
				size += c.Size() - 8
				return b, nil
			}
		}
		return nil, damagedf(snapFileName, "snapshot %q lacks chunk %d, or has a wrong checksum", m.ID, number)
	}
}
