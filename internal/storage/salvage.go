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

	"github.com/chubbygo/chubby/internal/fault"
	"github.com/chubbygo/chubby/internal/sum"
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
	f, log, err := openPages(in(LogFileName))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	found := relics{records: map[string][]byte{}, journals: map[string]bool{}, entries: map[uint64][]*relic{}}
	if err := log.each(found.inLog); err != nil {
		return err
	}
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
	covered, coveredTerm, err := gatherSnapshot(in(snapFileName), filepath.Join(temp, snapFileName), who.Epoch)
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
func copyEntries(from io.ReaderAt, run []*relic, to raft.LogStore) error {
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

// gatherSnapshot makes a file with the newest snapshot of an epoch that is whole, if there is one, and gives its last entry. It looks
// at no more than were kept: what free pages still have may be much older.
func gatherSnapshot(from, to string, epoch uint64) (index, term uint64, err error) {
	f, file, err := openPages(from)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, 0, writeBolt(to, nil, nil)
	}
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = f.Close() }() // nothing was written
	var found []snapRelic
	chunks := map[uint64][]span{} // by number, of all snapshots
	if err := file.each(func(key, value []byte, at int64) error {
		if len(key) == 8 && len(value) > 8 {
			number := binary.BigEndian.Uint64(key)
			chunks[number] = append(chunks[number], span{at, len(value)})
			return nil
		}
		b, ok := openRecord(value)
		var named struct{ ID string }
		if !ok || !bytes.Equal(key, boltMeta) || json.Unmarshal(b, &named) != nil {
			return nil
		}
		m, err := decodeSnapMeta(snapRecord{named.ID, value})
		if err == nil && m.Epoch == epoch && !slices.ContainsFunc(found, func(o snapRelic) bool { return o.ID == m.ID }) {
			found = append(found, snapRelic{m, bytes.Clone(value)})
		}
		return nil
	}); err != nil {
		return 0, 0, err
	}
	slices.SortFunc(found, func(a, b snapRelic) int { return newerFirst(a.snapMeta, b.snapMeta) })
	for _, s := range found[:min(len(found), snapKeep)] {
		err := writeBolt(to, nil, func(put func(bucket, key, value []byte) error) error {
			return s.copyChunks(f, chunks, put)
		})
		if err == nil {
			return s.Index, s.Term, nil
		}
		if !errors.Is(err, fault.ErrCorrupt) {
			return 0, 0, err
		}
		if err := os.Remove(to); err != nil {
			return 0, 0, err
		}
	}
	return 0, 0, writeBolt(to, nil, nil)
}

// snapRelic is the description of a snapshot that was found, with its stored form.
type snapRelic struct {
	*snapMeta
	sealed []byte
}

// copyChunks puts a snapshot into another file. It returns ErrCorrupt if it is not whole.
func (s snapRelic) copyChunks(file io.ReaderAt, chunks map[uint64][]span, put func(bucket, key, value []byte) error) error {
	total, size := sum.New(), int64(0)
	for number := uint64(0); size < s.Size; number++ {
		var chunk []byte
		for _, c := range chunks[number] {
			b := make([]byte, c.size)
			if _, err := file.ReadAt(b, c.at); err == nil && binary.BigEndian.Uint64(b) == chunkSum(s.ID, number, b[8:]) {
				chunk = b
			}
		}
		if chunk == nil {
			return damagedf(snapFileName, "snapshot %q lacks chunk %d", s.ID, number)
		}
		_, _ = total.Write(chunk[8:]) // never fails
		size += int64(len(chunk) - 8)
		if err := put([]byte(s.ID), binary.BigEndian.AppendUint64(nil, number), chunk); err != nil {
			return err
		}
	}
	if size != s.Size || total.Sum64() != s.Sum {
		return damagedf(snapFileName, "snapshot %q has a wrong checksum", s.ID)
	}
	return put([]byte(s.ID), boltMeta, s.sealed)
}
