package storage

import (
	"encoding/json"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/sum"
)

// A snapshot's checksum does not depend on how its data is split into writes.
func TestSnapshotSumDoesNotDependOnWriteSizes(t *testing.T) {
	p := places(t)["memory"]
	s := p.founded(t)
	data := blob(1, 3*testChunk/32*32)
	// Some hash implementations compute a wrong sum when a write exactly fills their buffer.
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
