package storage

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft"
)

// blob gives n bytes that no two chunks share.
func blob(seed uint64, n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b)
	return b
}

func readSnapshot(s *Store, id string) ([]byte, error) {
	_, r, err := s.Snapshots().Open(id)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(r)
	return b, errors.Join(err, r.Close())
}

func wantSnapshots(t testing.TB, s *Store, want map[string][]byte, order ...string) {
	t.Helper()
	l, err := s.Snapshots().List()
	if err != nil || len(l) != len(order) {
		t.Fatalf("%d snapshots, %v, want %d", len(l), err, len(order))
	}
	for i, m := range l {
		if m.ID != order[i] {
			t.Fatalf("snapshot %d is %s, want %s", i, m.ID, order[i])
		}
		if b, err := readSnapshot(s, m.ID); err != nil || !bytes.Equal(b, want[m.ID]) || m.Size != int64(len(b)) {
			t.Fatalf("snapshot %s of %d bytes: read %d, %v", m.ID, m.Size, len(b), err)
		}
		if len(m.Configuration.Servers) != 3 || m.ConfigurationIndex != 1 || m.Version != raft.SnapshotVersionMax {
			t.Fatalf("snapshot %s has meta %+v", m.ID, m)
		}
	}
}

func TestSnapshots(t *testing.T) {
	both(t, func(t *testing.T, p *place) {
		s := p.founded(t)
		sizes := []int{0, 1, testChunk, testChunk + 1, (snapBatchChunks+3)*testChunk + 5}
		want := make(map[string][]byte)
		var last []string
		for i, n := range sizes {
			b := blob(uint64(i), n)
			id := snapshot(t, s, uint64(10+i), 1, b)
			want[id] = b
			last = append([]string{id}, last...)
			last = last[:min(len(last), 2)]
			wantSnapshots(t, s, want, last...)
			if got := s.SnapshotBytes(); got != int64(n) {
				t.Errorf("snapshotBytes is %d, want %d", got, n)
			}
		}
		s = p.reopen(t, s)
		wantSnapshots(t, s, want, last...)

		// Neither one that is being written nor one that was given up is seen, then or later.
		for _, end := range []string{"cancel", "leave"} {
			k, err := s.Snapshots().Create(1, 99, 1, raft.Configuration{}, 1, nil)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := k.Write(blob(9, 20*testChunk)); err != nil {
				t.Fatal(err)
			}
			wantSnapshots(t, s, want, last...)
			if end == "cancel" {
				if err := errors.Join(k.Cancel(), k.Cancel()); err != nil {
					t.Fatal(err)
				}
				if _, err := k.Write([]byte("x")); err == nil {
					t.Error("write after cancel succeeded")
				}
				if err := k.Close(); err == nil {
					t.Error("close after cancel succeeded")
				}
			}
		}
		s = p.reopen(t, s)
		wantSnapshots(t, s, want, last...)
		wantStored(t, s, 2)

		// One of the same index is newer if it was made later; one of a lower index is not.
		same := snapshot(t, s, 14, 1, []byte("same"))
		want[same] = []byte("same")
		wantSnapshots(t, s, want, same, last[0])
		if _, _, err := s.Snapshots().Open(last[1]); !errors.Is(err, errSnapshotGone) {
			t.Errorf("removed one: %v, want errSnapshotGone", err)
		}
	})
}

// TestSnapshotReaderOutlived has two newer snapshots come while one is read, as when a member is
// sent it: it is whole, and goes afterwards.
func TestSnapshotReaderOutlived(t *testing.T) {
	both(t, func(t *testing.T, p *place) {
		s := p.founded(t)
		data := blob(1, 5*testChunk)
		_, r, err := s.Snapshots().Open(snapshot(t, s, 10, 1, data))
		if err != nil {
			t.Fatal(err)
		}
		head := make([]byte, testChunk+10)
		if _, err := io.ReadFull(r, head); err != nil || !bytes.Equal(head, data[:len(head)]) {
			t.Fatal("bad beginning", err)
		}
		snapshot(t, s, 11, 1, blob(2, 5*testChunk))
		snapshot(t, s, 12, 1, blob(3, 5*testChunk))
		rest, err := io.ReadAll(r)
		if err != nil || !bytes.Equal(data[len(head):], rest) {
			t.Errorf("read %d more of %d: %v", len(rest), len(data)-len(head), err)
		}
		if err := s.err(); err != nil {
			t.Errorf("store failed: %v", err)
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
		snapshot(t, s, 13, 1, blob(4, 5*testChunk))
		if list, err := s.Snapshots().List(); err != nil || len(list) != snapshotsKept {
			t.Errorf("%d snapshots are left, %v", len(list), err)
		}
	})
}

// TestSnapshotFault lets each write of a snapshot fail in turn: the store goes on, the old
// snapshots stay, nothing is left of the new one, and a sink that was begun before it succeeds.
func TestSnapshotFault(t *testing.T) {
	both(t, func(t *testing.T, p *place) {
		s := p.founded(t)
		data := blob(1, 20*testChunk)
		id := snapshot(t, s, 10, 1, data)
		want := map[string][]byte{id: data}
		full := errors.New("no space left on device")
		other, err := s.Snapshots().Create(raft.SnapshotVersionMax, 11, 1, raft.Configuration{Servers: testFounding().Servers}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := other.Write(data); err != nil {
			t.Fatal(err)
		}
		for fail := 1; fail <= 4; fail++ { // three batches and the meta
			n := 0
			s.config.InjectError = func(string) error {
				if n++; n == fail {
					return full
				}
				return nil
			}
			k, err := s.Snapshots().Create(1, 99, 1, raft.Configuration{}, 1, nil)
			if err != nil {
				t.Fatal(err)
			}
			_, err = k.Write(data)
			if err == nil {
				err = k.Close()
			} else if cancel := k.Cancel(); cancel != nil {
				t.Error(cancel)
			}
			if !errors.Is(err, full) {
				t.Errorf("write %d: %v, want %v", fail, err, full)
			}
			s.config.InjectError = nil
			wantSnapshots(t, s, want, id)
			wantStored(t, s, 2)
		}
		if err := s.err(); err != nil {
			t.Errorf("store failed: %v", err)
		}
		if err := other.Close(); err != nil {
			t.Fatal(err)
		}
		id2 := other.ID()
		want[id2] = data
		s = p.reopen(t, s)
		wantSnapshots(t, s, want, id2, id)
	})
}

// TestSnapshotStaleLog opens a store that crashed after it installed a snapshot and before raft
// dropped its log.
func TestSnapshotStaleLog(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		index, term uint64
		drop        bool
	}{
		"log ends before it":     {30, 2, true},
		"log went another way":   {15, 2, true},
		"log agrees":             {15, 1, false},
		"log ends with it":       {20, 1, false},
		"log ends with another":  {20, 2, true},
		"log ends just before":   {21, 1, true},
		"log begins with it":     {1, 1, false},
		"log's second is its":    {2, 1, false},
		"log's second is not it": {2, 2, true},
	} {
		t.Run(name, func(t *testing.T) {
			both(t, func(t *testing.T, p *place) {
				s := p.founded(t)
				store1(t, s, entries(2, 20, 1))
				if err := s.Stable().SetUint64([]byte("CurrentTerm"), 2); err != nil {
					t.Fatal(err)
				}
				snapshot(t, s, c.index, c.term, []byte("state"))
				for range 2 {
					s = p.reopen(t, s)
					if c.drop {
						wantLog(t, s, 0, 0, nil)
					} else {
						wantLog(t, s, 1, 20, constant(1))
					}
				}
				if c.drop {
					store1(t, s, entries(c.index+1, c.index+3, 2))
					s = p.reopen(t, s)
					wantLog(t, s, c.index+1, c.index+3, constant(2))
				}
			})
		})
	}
}

// TestSnapshotOvertaken finishes a snapshot after a newer one has come, as when the cell leader
// sends one meanwhile. It counts no more, or raft would go back to it; what begins another epoch
// counts whatever its index is.
func TestSnapshotOvertaken(t *testing.T) {
	both(t, func(t *testing.T, p *place) {
		s := p.founded(t)
		begin := func(index uint64) raft.SnapshotSink {
			t.Helper()
			k, err := s.Snapshots().Create(1, index, 1, raft.Configuration{}, 1, nil)
			if err == nil {
				_, err = k.Write(blob(1, 10*testChunk))
			}
			if err != nil {
				t.Fatal(err)
			}
			return k
		}
		slow, same := begin(50), begin(100)
		newest := snapshot(t, s, 100, 1, blob(2, testChunk))
		if err := slow.Close(); !errors.Is(err, errSnapshotOvertaken) {
			t.Errorf("an older one: %v, want errSnapshotOld", err)
		}
		if l, err := s.Snapshots().List(); err != nil || len(l) != 1 || l[0].ID != newest {
			t.Errorf("left: %v, %v", l, err)
		}
		if err := same.Close(); err != nil {
			t.Errorf("another one of the same index: %v", err)
		}
		if err := s.err(); err != nil {
			t.Error(err)
		}
	})
}

// Of two snapshots the older one, which nothing needs any more, is damaged. The node has all of its
// state, so Open and Recover must take it.
func TestDamageOfOlderSnapshot(t *testing.T) {
	for name, lossy := range map[string]bool{"Open": false, "Recover": true} {
		t.Run(name, func(t *testing.T) {
			p := places(t)["memory"]
			s := p.founded(t)
			store1(t, s, entries(2, 60, 1))
			old := snapshot(t, s, 20, 1, blob(1, 3*testChunk))
			snapshot(t, s, 50, 1, blob(2, 3*testChunk))
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if !p.Disk.Damage(tableChunks, old+"\x00"+encodeIndexKey(1), func(b []byte) []byte { b[len(b)-1] ^= 1; return b }) {
				t.Fatal("no such chunk")
			}
			p.Lossy = lossy
			s = p.open(t)
			if index, _ := s.Covered(); index != 50 {
				t.Errorf("the newest snapshot ends at %d, want 50", index)
			}
			wantLog(t, s, 1, 60, constant(1))
		})
	}
}
