package storage

import (
	"encoding/json"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/sum"
)

// A snapshot is written in pieces of any size, and its sum is that of the whole: on every machine,
// or a node could not read what it wrote itself, nor a member what it was sent. Some
// implementations fail when the last piece just fills their buffer.
func TestSnapshotSumOfPieces(t *testing.T) {
	p := places(t)["memory"]
	s := p.founded(t)
	data := blob(1, 3*testChunk/32*32)
	for first := range 33 {
		k, err := s.Snapshots().Create(1, uint64(first+1), 1, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		for rest, n := data, first; len(rest) > 0; n = 32 - first {
			n = min(max(n, 1), len(rest))
			if _, err := k.Write(rest[:n]); err != nil {
				t.Fatal(err)
			}
			rest = rest[n:]
		}
		if err := k.Close(); err != nil {
			t.Fatal(err)
		}
		records, err := s.snap.file.listSnapshots()
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range records {
			b, _ := unsealRecord(r.meta)
			var m snapMeta
			if err := json.Unmarshal(b, &m); err != nil || m.Sum != sum.Of(data) {
				t.Fatalf("pieces of %d and %d bytes: sum %x, want %x (%v)", first, 32-first, m.Sum, sum.Of(data), err)
			}
		}
		if b, err := readSnapshot(s, k.ID()); err != nil || len(b) != len(data) {
			t.Fatalf("read %d bytes, %v", len(b), err)
		}
	}
}
