package storage

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// closedLog returns a closed directory with the entries 1 to last, and a snapshot of half of them.
func closedLog(t testing.TB, last uint64) *place {
	t.Helper()
	p := places(t)["dir"]
	s := p.founded(t)
	store1(t, s, entries(2, last, 1))
	snapshot(t, s, last/2, 1, blob(1, 100))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return p
}

// Open verifies a log without a transaction and a decoder for each entry, which its allocations show.
func TestOpenVerifiesLogInOnePass(t *testing.T) {
	const last = 5000
	p := closedLog(t, last)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	s := p.open(t)
	runtime.ReadMemStats(&after)
	if got := (after.Mallocs - before.Mallocs) / last; got > 15 {
		t.Errorf("Open made %d allocations for each entry, want at most 15", got)
	}
	if first, got := s.log.indexRange(); first != 1 || got != last {
		t.Errorf("the log has entries %d to %d, want 1 to %d", first, got, last)
	}
}

// damageStoredEntry changes one bit of an entry in a closed log.db.
func (p *place) damageStoredEntry(t *testing.T, index uint64) {
	t.Helper()
	path := filepath.Join(p.Dir, LogFileName)
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	data := entries(index, index, 1)[0].Data
	if err := os.WriteFile(path, bytes.ReplaceAll(b, data, append([]byte{data[0] ^ 1}, data[1:]...)), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Open finds one changed bit anywhere in log.db's entries, and tolerates it only behind the snapshot.
func TestOpenFindsDamageInAnyPartOfLog(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const last = 400
	for _, c := range []struct{ damaged, wantFirst uint64 }{{2, 3}, {199, 200}, {200, 0}, {201, 0}, {last, 0}} {
		p := closedLog(t, last)
		p.damageStoredEntry(t, c.damaged)
		if c.wantFirst == 0 {
			if _, err := Open(p.config()); !errors.Is(err, fault.ErrCorrupt) {
				t.Errorf("entry %d is damaged: Open returned %v, want ErrCorrupt", c.damaged, err)
			}
			continue
		}
		wantLog(t, p.open(t), c.wantFirst, last, constant(1))
	}
}

// Open leaves out only the damaged entry if that is the log's first, which no earlier entry can check.
func TestOpenLeavesOutDamagedFirstEntry(t *testing.T) {
	p := closedLog(t, 20) // The snapshot ends at entry 10.
	s := p.open(t)
	if err := errors.Join(s.file.DeleteRange(1, 8), s.Close()); err != nil {
		t.Fatal(err)
	}
	p.damageStoredEntry(t, 9)
	wantLog(t, p.open(t), 10, 20, constant(1))
}

// FuzzDecodeUsualEntry checks that the quick decoder reads what raft-boltdb writes, and accepts
// nothing that the general decoder reads differently.
func FuzzDecodeUsualEntry(f *testing.F) {
	for i, size := range []int{0, 1, 31, 32, 255, 256, 1 << 16, 3} {
		e := raft.Log{Index: 200 << (8 * i), Term: uint64(i), Type: raft.LogType(i), Extensions: make([]byte, 16)}
		if size > 0 {
			e.Data, e.AppendedAt = make([]byte, size), time.Unix(1e9, 1)
		}
		var b []byte
		handle := new(codec.MsgpackHandle)
		handle.TimeNotBuiltin = true
		if err := codec.NewEncoderBytes(&b, handle).Encode(&e); err != nil {
			f.Fatal(err)
		}
		if !decodeUsualEntry(b, new(raft.Log)) {
			f.Errorf("entry %d with %d bytes was refused", e.Index, size)
		}
		f.Add(b)
		for at := 0; size == 3 && at < len(b); at++ {
			f.Add(b[:at])
			f.Add(slices.Concat(b[:at], []byte{b[at] ^ 1}, b[at+1:]))
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var got raft.Log
		if !decodeUsualEntry(b, &got) {
			return
		}
		want, ok := parseBoltEntry(b)
		if !ok || got.Index != want.Index || got.Term != want.Term || got.Type != want.Type ||
			!bytes.Equal(got.Data, want.Data) || !bytes.Equal(got.Extensions, want.Extensions) {
			t.Errorf("got %+v, want %+v (decoded: %v)", got, want, ok)
		}
	})
}

// hangingFile is a file whose reads wait until the channel is closed.
type hangingFile chan struct{}

func (f hangingFile) ReadAt([]byte, int64) (int, error) {
	<-f
	return 0, errInjected
}

// The watchdog reports a read that hangs during the pass over the log.
func TestLogScanReportsHangingRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := make(hangingFile)
		w := &watchdog{timeout: 10 * time.Second, onTimeout: func(string) { close(file) }}
		if err := visitBoltEntries(watchedReader{file, w}, 1<<20, nil); !errors.Is(err, errInjected) {
			t.Errorf("the pass returned %v, want the error of the read", err)
		}
	})
}

// FuzzLogScan checks that the pass over any file ends, and visits entries in ascending order.
func FuzzLogScan(f *testing.F) {
	b, err := os.ReadFile(filepath.Join(closedLog(f, 10).Dir, LogFileName))
	if err != nil {
		f.Fatal(err)
	}
	// Most of the file is unused space, and the fuzzer makes no progress on an input of megabytes.
	page := os.Getpagesize()
	b = b[:(len(bytes.TrimRight(b, "\x00"))+page-1)/page*page]
	visited := 0
	err = visitBoltEntries(bytes.NewReader(b), int64(len(b)), func(uint64, *raft.Log) error { visited++; return nil })
	if err != nil || visited != 10 {
		f.Fatalf("the seed of %d bytes has %d entries, want 10: %v", len(b), visited, err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		var last uint64
		_ = visitBoltEntries(bytes.NewReader(b), int64(len(b)), func(index uint64, _ *raft.Log) error {
			if index < last {
				t.Errorf("entry %d follows entry %d", index, last)
			}
			last = index
			return nil
		})
	})
}
