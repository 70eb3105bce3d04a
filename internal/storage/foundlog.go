package storage

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"math"
	"os"
	"slices"

	"github.com/hashicorp/raft"
)

// foundLog is what the pages of a damaged log.db and its journal still have, free pages included.
type foundLog struct {
	records  map[string][]byte // sealed, the newest of each
	journals map[string]bool   // ids of the log's own
	entries  map[uint64][]*foundEntry
}

// span is where a value is in a file.
type span struct {
	at   int64
	size int
}

// foundEntry is an entry that was found, perhaps one that was replaced.
type foundEntry struct {
	index, term uint64
	sum, chain  uint64
	span                    // of its stored form in log.db
	entry       *raft.Log   // nil unless it was found in the journal
	before      *foundEntry // the one that it follows, if that was found too
	begins      uint64      // index of the first one in this run
}

func (r *foundLog) inLog(key, value []byte, at int64) {
	if e, ok := parseBoltEntry(value); ok && bytes.Equal(key, binary.BigEndian.AppendUint64(nil, e.Index)) {
		r.add(e, foundEntry{span: span{at, len(value)}})
		return
	}
	b, ok := openRecord(value)
	switch name := string(key); {
	case !ok:
	case name == string(keyJournal):
		r.journals[string(b)] = true
	default:
		if old, ok := r.records[name]; !ok || newerRecord(name, value, old) {
			r.records[name] = bytes.Clone(value)
		}
	}
}

// inJournal adds what is in the journal, also what has moved to log.db: it may be damaged there.
func (r *foundLog) inJournal(path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	for id := range r.journals {
		if len(id) != 8 {
			continue
		}
		id := binary.BigEndian.Uint64([]byte(id))
		side, err := checkJournalHeader(readablePages{f}, id)
		if err != nil {
			side = journalSide
		}
		records, err := scanJournal(readablePages{f}, id, side)
		if err != nil {
			return err
		}
		for _, record := range records {
			for _, e := range record.logs {
				r.add(e, foundEntry{entry: e})
			}
		}
	}
	return nil
}

// add keeps an entry if it is what was stored, and not there yet.
func (r *foundLog) add(e *raft.Log, found foundEntry) {
	if len(e.Extensions) != 16 || binary.BigEndian.Uint64(e.Extensions) != entrySum(e.Index, e.Term, e.Type, e.Data) {
		return
	}
	found.index, found.term, found.sum, found.chain = e.Index, e.Term, binary.BigEndian.Uint64(e.Extensions), binary.BigEndian.Uint64(e.Extensions[8:])
	if slices.ContainsFunc(r.entries[e.Index], func(o *foundEntry) bool { return o.chain == found.chain }) {
		return
	}
	r.entries[e.Index] = append(r.entries[e.Index], &found)
}

// run gives the entries with which the log goes on behind a snapshot, 0 = there is none, as far as they follow each other without a
// gap. Of several logs, of which one has replaced another, it is the newest: raft's own rule for that is term, then index.
func (r *foundLog) run(covered, term uint64) (run []*foundEntry) {
	var last *foundEntry
	for _, index := range slices.Sorted(maps.Keys(r.entries)) {
		for _, e := range r.entries[index] {
			e.begins = index
			for _, b := range r.entries[index-1] {
				if chainSum(b.chain, e.sum) == e.chain {
					e.before, e.begins = b, b.begins
				}
			}
			if index == covered && e.term != term {
				e.begins = math.MaxUint64 // the snapshot replaced this log
			}
			if index > covered && e.begins <= covered+1 && (last == nil || cmp.Or(cmp.Compare(e.term, last.term), cmp.Compare(e.index, last.index)) > 0) {
				last = e
			}
		}
	}
	for e := last; e != nil && e.index > covered; e = e.before {
		run = append(run, e)
	}
	slices.Reverse(run)
	return run
}

func (r *foundLog) vote() voteRecord {
	b, _ := openRecord(r.records[string(keyVote)])
	v, _ := decodeVote(b)
	return v
}

func (r *foundLog) mark() markRecord {
	b, _ := openRecord(r.records[string(keyMark)])
	m, _ := decodeMark(b)
	return m
}

// newerRecord reports whether a record was written after another one of the same name, both sealed. What it goes by only grows.
func newerRecord(name string, a, b []byte) bool {
	a, b = a[8:], b[8:]
	switch name {
	case string(keyIdentity):
		var x, y identityRecord
		if json.Unmarshal(a, &x) != nil {
			return false
		}
		return json.Unmarshal(b, &y) != nil || x.Epoch > y.Epoch || x.Epoch == y.Epoch && x.Removed && !y.Removed
	case string(keyVote):
		x, ok := decodeVote(a)
		y, _ := decodeVote(b)
		return ok && cmp.Or(cmp.Compare(x.term, y.term), cmp.Compare(x.voteTerm, y.voteTerm)) > 0
	case string(keyMark):
		x, ok := decodeMark(a)
		y, _ := decodeMark(b)
		return ok && x.snap > y.snap
	}
	return false
}
