package storage

import (
	"bytes"
	"encoding/binary"
	"io"

	"github.com/hashicorp/go-msgpack/v2/codec"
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
	decoder := codec.NewDecoderBytes(nil, new(codec.MsgpackHandle))
	var e raft.Log
	c := &boltChecker{f: file, name: LogFileName, visit: func(bucket, key, value []byte) error {
		if !bytes.Equal(bucket, logsBucket) || len(key) != 8 {
			return nil
		}
		e = raft.Log{Data: e.Data[:0], Extensions: e.Extensions[:0]}
		decoder.ResetBytes(value)
		if err := decoder.Decode(&e); err != nil {
			return err
		}
		return visit(binary.BigEndian.Uint64(key), &e)
	}}
	return c.checkFile(size)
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
