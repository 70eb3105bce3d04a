package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"

	"github.com/hashicorp/raft"
)

// visitStoredEntries decodes the entries of log.db in one pass, and calls visit for each, in order.
// The entry is valid only during the call. The first error ends the pass. On a memory disk it
// visits nothing. No write may be in progress.
//
// Raft-boltdb can only read single entries, with a transaction and a new decoder for each, which
// takes many times as long. This pass walks the pages as checkBolt does. So a damaged tree is an
// error, and a hanging disk blocks an ordinary read that the watchdog times, and not a page fault.
func (s *Store) visitStoredEntries(visit func(index uint64, e *raft.Log) error) error {
	j, ok := s.file.(*journal)
	if !ok {
		return nil
	}
	log, ok := j.logFile.(*boltLogFile)
	if !ok {
		return nil
	}
	info, err := log.handle.file.Stat()
	if err != nil {
		return err
	}
	return visitBoltEntries(watchedReader{log.handle.file, &s.watchdog}, info.Size(), visit)
}

// visitBoltEntries is visitStoredEntries for the bytes of a log.db.
func visitBoltEntries(file io.ReaderAt, size int64, visit func(index uint64, e *raft.Log) error) error {
	var e raft.Log
	c := &boltChecker{f: file, name: LogFileName, visit: func(bucket, key, value []byte) error {
		if !bytes.Equal(bucket, logsBucket) || len(key) != 8 {
			return nil
		}
		if !decodeUsualEntry(value, &e) {
			return errors.New("the entry has an unusual encoding")
		}
		return visit(binary.BigEndian.Uint64(key), &e)
	}}
	return c.checkFile(size)
}

// decodeUsualEntry decodes an entry into e, which then shares its bytes with b. It knows only the
// one form of MessagePack that raft-boltdb writes, and reports false for anything else. The general
// decoder would take most of the time of a restart.
func decodeUsualEntry(b []byte, e *raft.Log) bool {
	r := entryReader{rest: b}
	appendedAt := r.readBytes(boltEntryPrefix)
	*e = raft.Log{
		Data:       r.readBytes("\xa4Data"),
		Extensions: r.readBytes("\xaaExtensions"),
		Index:      r.readNumber("\xa5Index"),
		Term:       r.readNumber("\xa4Term"),
	}
	kind := r.readNumber("\xa4Type")
	e.Type = raft.LogType(kind)
	return !r.failed && kind <= 0xff && (appendedAt == nil || e.AppendedAt.UnmarshalBinary(appendedAt) == nil)
}

// entryReader reads the fields of an entry, each given by its encoded name.
type entryReader struct {
	rest   []byte
	failed bool // a field was missing, cut off, or of another type
}

func (r *entryReader) take(size uint64) []byte {
	if size > uint64(len(r.rest)) {
		r.failed = true
		return nil
	}
	b := r.rest[:size]
	r.rest = r.rest[size:]
	return b
}

// takeNumber reads a big-endian number of size bytes.
func (r *entryReader) takeNumber(size uint64) (n uint64) {
	for _, b := range r.take(size) {
		n = n<<8 | uint64(b)
	}
	return n
}

// readTag reads the name of a field, and returns the byte that gives the type of its value.
func (r *entryReader) readTag(name string) uint64 {
	if string(r.take(uint64(len(name)))) != name {
		r.failed = true
	}
	return r.takeNumber(1)
}

func (r *entryReader) readNumber(name string) uint64 {
	switch tag := r.readTag(name); {
	case tag < 0x80: // the tag is the number
		return tag
	case tag >= 0xcc && tag <= 0xcf: // 1, 2, 4 or 8 bytes follow
		return r.takeNumber(1 << (tag - 0xcc))
	}
	r.failed = true
	return 0
}

func (r *entryReader) readBytes(name string) []byte {
	switch tag := r.readTag(name); {
	case tag == 0xc0: // nil
		return nil
	case tag >= 0xa0 && tag <= 0xbf: // the tag includes the length
		return r.take(tag - 0xa0)
	case tag == 0xda || tag == 0xdb: // a length of 2 or 4 bytes follows
		return r.take(r.takeNumber(2 << (tag - 0xda)))
	}
	r.failed = true
	return nil
}

// watchedReader has the watchdog time each read of a file.
type watchedReader struct {
	file     io.ReaderAt
	watchdog *watchdog
}

func (r watchedReader) ReadAt(p []byte, off int64) (int, error) {
	defer r.watchdog.endOp(r.watchdog.beginOp("read", false))
	return r.file.ReadAt(p, off)
}
