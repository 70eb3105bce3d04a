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

// Salvage is for a directory that Open refuses as damaged. It has recover work on a new one, of all that can be read in any page of
// the files, and puts that in their place when recover returns nil. They stay beside it, under their names and ".damaged". On an
// error nothing has changed.
//
// What makes sense of the pages is in the values: each has a checksum that says what it is, and an entry's also what came before it.
// So nothing is lost because a page is damaged that only led to others, and what is damaged in log.db may be whole in the journal.
//
// Nobody else opens a directory in that state but another Recover.
func Salvage(dir string, recover func(dir string) error) error {
	return salvage(dir, func(temp string) error {
		err := recover(temp)
		if err == nil {
			err = replaceFiles(dir, temp)
		}
		return err
	})
}

// ReadSalvaged is Salvage for who only wants to read: nothing changes, whatever use does.
func ReadSalvaged(dir string, use func(dir string) error) error { return salvage(dir, use) }

func salvage(dir string, use func(dir string) error) error {
	temp := filepath.Join(dir, RestoreTemp) // which the next open removes, if this process dies
	err := errors.Join(os.RemoveAll(temp), os.Mkdir(temp, 0o700))
	if err == nil {
		err = gather(dir, temp)
	}
	if err == nil {
		err = use(temp)
	}
	if d := (damaged{}); errors.As(err, &d) {
		err = d.error // there is nothing left to try
	}
	return errors.Join(err, os.RemoveAll(temp))
}

// gather makes a directory of what can be read in another one: who the node is, its newest snapshot that is whole, and the entries
// that go on from there.
func gather(dir, temp string) error {
	in := func(name string) string {
		if n := interrupted(dir); n > 0 {
			name = keptName(name, n)
		}
		return filepath.Join(dir, name)
	}
	f, size, err := openSized(in(LogFileName))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	found := foundLog{records: map[string][]byte{}, journals: map[string]bool{}, entries: map[uint64][]*foundEntry{}}
	pagesIn(f, size).each(found.inLog)
	if err := found.inJournal(in(journalFileName)); err != nil {
		return err
	}
	b, ok := openRecord(found.records[string(keyIdentity)])
	if !ok {
		return Corruptf(LogFileName, "record %q is nowhere in it", keyIdentity)
	}
	who, err := parseIdentity(b)
	if err != nil {
		return err
	}
	snapFiles, err := olderFiles(dir)
	if err != nil {
		return err
	}
	for i, name := range snapFiles {
		snapFiles[i] = filepath.Join(dir, name)
	}
	covered, coveredTerm, err := gatherSnapshot(append(snapFiles, in(snapFileName)), filepath.Join(temp, snapFileName), who.Epoch)
	if err != nil {
		return err
	}
	run := found.run(covered, coveredTerm)
	if mark := found.mark(); covered == 0 && len(run) > 0 && run[len(run)-1].index < mark.snap {
		run = nil // from before a snapshot that is lost, perhaps long before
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
		to.Set(keyBoot, bootRecord{state: bootLost}.encode()), // what is missing may be anything
		copyEntries(f, run, to),
		to.Close(),
	)
}

// copyEntries stores entries that were found in a file or its journal, about a megabyte in one transaction.
func copyEntries(from io.ReaderAt, run []*foundEntry, to raft.LogStore) error {
	var batch []*raft.Log
	size := 0
	for i, found := range run {
		e := found.entry
		if e == nil {
			b := make([]byte, found.size)
			if _, err := from.ReadAt(b, found.at); err != nil {
				return err
			}
			e, _ = parseBoltEntry(b) // it was parsed before, and Open checks it again
		}
		batch, size = append(batch, e), size+int(entryBytes(e))
		if size > moveBytes || i == len(run)-1 {
			if err := to.StoreLogs(batch); err != nil {
				return err
			}
			batch, size = nil, 0
		}
	}
	return nil
}

// gatherSnapshot makes a file with the newest whole snapshot of an epoch, if the given files have one, and gives its last entry.
// It looks at no more snapshots than were kept: free pages may hold much older ones.
func gatherSnapshot(from []string, to string, epoch uint64) (index, term uint64, err error) {
	found := foundSnapshots{epoch: epoch, chunks: map[uint64][]*io.SectionReader{}}
	for _, path := range from {
		f, size, err := openSized(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return 0, 0, err
		}
		defer func() { _ = f.Close() }() // nothing was written
		pagesIn(f, size).each(func(key, value []byte, at int64) {
			found.add(key, value, io.NewSectionReader(f, at, int64(len(value))))
		})
	}
	slices.SortFunc(found.list, func(a, b foundSnapshot) int { return newerFirst(a.snapMeta, b.snapMeta) })
	for _, s := range found.list[:min(len(found.list), snapKeep)] {
		w, err := newSnapWriter(to)
		if err != nil {
			return 0, 0, err
		}
		if err = w.copy(s.ID, s.sealed, found.chunksOf(s.snapMeta)); !errors.Is(err, fault.ErrCorrupt) {
			return s.Index, s.Term, errors.Join(err, w.close())
		}
		if err := w.discard(); err != nil {
			return 0, 0, err
		}
	}
	return 0, 0, emptySnapFile(to)
}

// foundSnapshots is what the pages of snapshot files hold.
type foundSnapshots struct {
	epoch  uint64
	list   []foundSnapshot                // of that epoch
	chunks map[uint64][]*io.SectionReader // by number, of all snapshots
}

// foundSnapshot is the description of a snapshot, with its stored form.
type foundSnapshot struct {
	*snapMeta
	sealed []byte
}

// add notes a value if it may be a chunk, or is a description that was not found yet.
func (f *foundSnapshots) add(key, value []byte, place *io.SectionReader) {
	if len(key) == 8 && len(value) > 8 {
		number := binary.BigEndian.Uint64(key)
		f.chunks[number] = append(f.chunks[number], place)
		return
	}
	b, ok := openRecord(value)
	var named struct{ ID string }
	if !ok || !bytes.Equal(key, boltMeta) || json.Unmarshal(b, &named) != nil {
		return
	}
	m, err := decodeSnapMeta(snapRecord{id: named.ID, meta: value})
	if err == nil && m.Epoch == f.epoch && !slices.ContainsFunc(f.list, func(o foundSnapshot) bool { return o.ID == m.ID }) {
		f.list = append(f.list, foundSnapshot{m, bytes.Clone(value)})
	}
}

// chunksOf gives a function for snapWriter.copy, which returns ErrCorrupt if the snapshot is not whole.
func (f *foundSnapshots) chunksOf(m *snapMeta) func(number uint64) ([]byte, error) {
	total, size := sum.New(), int64(0)
	return func(number uint64) ([]byte, error) {
		if size == m.Size && total.Sum64() == m.Sum {
			return nil, nil
		}
		for _, c := range f.chunks[number] {
			b := make([]byte, c.Size())
			if _, err := c.ReadAt(b, 0); err == nil && binary.BigEndian.Uint64(b) == chunkSum(m.ID, number, b[8:]) {
				_, _ = total.Write(b[8:]) // never fails
				size += c.Size() - 8
				return b, nil
			}
		}
		return nil, damagedf(snapFileName, "snapshot %q lacks chunk %d, or has a wrong checksum", m.ID, number)
	}
}
