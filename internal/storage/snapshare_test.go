package storage

import (
	"errors"
	"io"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// fakeState writes its data in several parts, as a state does.
type fakeState struct {
	data    []byte
	writing int // calls of WriteTo that have not returned
}

func (s *fakeState) WriteTo(w io.Writer) (int64, error) {
	s.writing++
	defer func() { s.writing-- }()
	for part := range slices.Chunk(s.data, testChunk) {
		if _, err := w.Write(part); err != nil {
			return 0, err
		}
	}
	return int64(len(s.data)), nil
}

func openVolatile(t *testing.T) *Store {
	return (&place{Config: Config{ID: "n1", Cell: "c"}}).founded(t)
}

func takeSharedSnapshot(t *testing.T, s *Store, index uint64) (string, *fakeState) {
	t.Helper()
	members := raft.Configuration{Servers: testFounding().Servers}
	sink, err := s.Snapshots().Create(raft.SnapshotVersionMax, index, 1, members, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	root := &fakeState{data: blob(index, 3*testChunk)}
	ShareState(sink, root)
	_, err = root.WriteTo(sink)
	if err := errors.Join(err, sink.Close()); err != nil {
		t.Fatal(err)
	}
	return sink.ID(), root
}

// beginReading opens a snapshot, and reads its first n bytes.
func beginReading(t *testing.T, s *Store, id string, n int) io.ReadCloser {
	t.Helper()
	_, r, err := s.Snapshots().Open(id)
	if err == nil {
		_, err = io.ReadFull(r, make([]byte, n))
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

// A volatile store keeps an older state only while a reader is in the middle of it, and Close ends
// that reader's coroutine.
func TestSharedSnapshotEndsWithItsLastReader(t *testing.T) {
	s := openVolatile(t)
	oldID, old := takeSharedSnapshot(t, s, 10)
	active, waiting := beginReading(t, s, oldID, 1), beginReading(t, s, oldID, 0)
	newID, newer := takeSharedSnapshot(t, s, 11)
	want := map[string][]byte{oldID: old.data, newID: newer.data}
	wantSnapshots(t, s, want, newID, oldID)
	if err := active.Close(); err != nil || old.writing != 0 {
		t.Errorf("Close returned %v and left %d encoders, want none", err, old.writing)
	}
	wantSnapshots(t, s, want, newID)
	if _, err := io.ReadAll(waiting); !errors.Is(err, errSnapshotGone) || s.err() != nil {
		t.Errorf("a late reader got %v and the store %v, want only errSnapshotGone", err, s.err())
	}
}

// A reader that stops at the snapshot's size, as the transport does, never gets all of a state that
// has changed.
func TestSharedSnapshotRefusesChangedState(t *testing.T) {
	for name, change := range map[string]func([]byte) []byte{
		"same size": func(b []byte) []byte { b[0]++; return b },
		"shorter":   func(b []byte) []byte { return b[1:] },
		"longer":    func(b []byte) []byte { return slices.Insert(b, 0, 1) },
	} {
		s := openVolatile(t)
		id, root := takeSharedSnapshot(t, s, 10)
		root.data = change(root.data)
		_, err := io.ReadFull(beginReading(t, s, id, 0), make([]byte, s.SnapshotBytes()))
		if !errors.Is(err, fault.ErrCorrupt) {
			t.Errorf("%s: got %v, want ErrCorrupt", name, err)
		}
	}
}

// A received snapshot outlives a newer one until it is restored, and keeps its bytes for a second reader.
func TestReceivedSnapshotKeepsBytesWhileNeeded(t *testing.T) {
	s, root := openVolatile(t), &fakeState{data: blob(1, 3*testChunk)}
	id := snapshot(t, s, 10, 1, root.data)
	newID, newer := takeSharedSnapshot(t, s, 11)
	restorer, other := beginReading(t, s, id, len(root.data)), beginReading(t, s, id, 1)
	ShareRestored(restorer, root)
	if _, err := io.ReadAll(other); errors.Join(err, other.Close()) != nil {
		t.Fatalf("the second reader: %v", err)
	}
	ShareRestored(restorer, root)
	wantStored(t, s, 1)
	wantSnapshots(t, s, map[string][]byte{id: root.data, newID: newer.data}, newID, id)
}
