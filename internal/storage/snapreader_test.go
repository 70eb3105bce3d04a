package storage

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// crowdedFile is a snapshot file whose reads fail with EMFILE until the given time.
type crowdedFile struct {
	snapFile
	until time.Time
}

func (f crowdedFile) readChunk(id string, number uint64) ([]byte, error) {
	if time.Now().Before(f.until) {
		return nil, &fs.PathError{Op: "open", Path: snapFileName, Err: syscall.EMFILE}
	}
	return f.snapFile.readChunk(id, number)
}

// Reading a Raft snapshot from disk still succeeds if the process runs out of file descriptors for
// a minute.
func TestSnapshotReadWaitsForFileDescriptor(t *testing.T) {
	// The read gives up after shortageTimeout, or when the node stops. The store must remain usable
	// in every case.
	for name, c := range map[string]struct {
		lasts, stops, waits time.Duration
		want                error
	}{
		"it passes":      {time.Minute, time.Hour, time.Minute, nil},
		"it stays":       {time.Hour, time.Hour, shortageTimeout, syscall.EMFILE},
		"the node stops": {time.Hour, time.Second, time.Second, syscall.EMFILE},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := places(t)["dir"].founded(t)
				data := blob(1, 1<<10)
				id := snapshot(t, s, 10, 1, data)
				stopping, began := make(chan struct{}), time.Now()
				defer time.AfterFunc(c.stops, func() { close(stopping) }).Stop()
				s.config.Life, s.snap.file = testLife{make(chan error, 1), stopping}, crowdedFile{s.snap.file, began.Add(c.lasts)}
				_, r, err := s.Snapshots().Open(id)
				if err != nil {
					t.Fatal(err)
				}
				defer r.Close()
				got, err := io.ReadAll(r)
				if !errors.Is(err, c.want) || errors.Is(err, fault.ErrCorrupt) || err == nil && !bytes.Equal(got, data) {
					t.Errorf("read %d bytes: %v", len(got), err)
				}
				if took := time.Since(began); took < c.waits || took > c.waits+2*time.Second || s.err() != nil {
					t.Errorf("after %v the store has the error %v", took, s.err())
				}
			})
		})
	}
}
