package witnesstest

import (
	"bytes"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"testing"
)

// Mirror is what a [github.com/chubbygo/chubby.Mirror] does. For each name, its methods work like
// those of a [Register].
type Mirror interface {
	Load(ctx context.Context, name string) (value []byte, version string, err error)
	Swap(ctx context.Context, name, version string, value []byte) error
}

var (
	// smallNames has the names that every cell uses.
	smallNames = []string{"head", "copy", "changes"}
	// pieceNames stands for the pieces of a large cell. Two differ only in their last letter, and one is
	// far beyond any list of names.
	pieceNames = []string{"partaaaa", "partaaab", "partzzzz"}
)

// smallCellBytes is the largest copy of a cell that needs no pieces.
const smallCellBytes = 256 << 10

// TestMirror checks all that a mirror needs. Each value must pass [Test], and a write must leave the
// other values alone. A random value of largeBytes must come back whole. A value of tooLargeBytes
// must be refused, and the stored value must stay; pass 0 if the store has no limit.
//
// Pass a largeBytes of at least 1 MiB, unless the cell's keys will always compress to 256 KiB or less.
// Above 256 KiB the test also covers the names of pieces, from "partaaaa" to "partzzzz", because a cell
// of that size needs them.
//
// Each call of open returns another client of the same mirror, as another process would have. The
// mirror must be empty at first, and the store must respond without errors.
func TestMirror(t *testing.T, open func() Mirror, largeBytes, tooLargeBytes int) {
	t.Helper()
	names, largeNames := smallNames, smallNames[1:] // the head is always small
	if largeBytes > smallCellBytes {
		names, largeNames = slices.Concat(names, pieceNames), slices.Concat(largeNames, pieceNames[:1])
	}
	writer, reader := open(), open()
	stored := loadValues(t, reader, names)
	for _, name := range names {
		Test(t, func() Register { return namedValue{open(), name} })
		stored = expectValues(t, reader, stored, name, "after writes of "+name)
	}
	for _, name := range largeNames {
		large := make([]byte, largeBytes)
		rand.Read(large)
		if err := swapValue(t, writer, name, stored[name].version, large); err != nil {
			t.Fatalf("Swap of %d bytes for %s: %v", largeBytes, name, err)
		}
		stored = expectValues(t, reader, stored, name, "after a large write of "+name)
		if got := stored[name].value; !bytes.Equal(got, large) {
			t.Fatalf("Load of %s returned %d bytes that differ from the %d that were written", name, len(got), largeBytes)
		}
		if tooLargeBytes == 0 {
			continue
		}
		if swapValue(t, writer, name, stored[name].version, make([]byte, tooLargeBytes)) == nil {
			t.Fatalf("Swap of %d bytes for %s returned nil; want an error", tooLargeBytes, name)
		}
		expectValues(t, reader, stored, "", "after a write that was too large")
		if err := swapValue(t, writer, name, stored[name].version, uniqueValue("small")); err != nil {
			t.Fatalf("Swap of %s after a write that was too large: %v", name, err)
		}
		stored = expectValues(t, reader, stored, name, "after a small write of "+name)
	}
}

// namedValue is one value of a mirror as a register.
type namedValue struct {
	mirror Mirror
	name   string
}

func (v namedValue) Load(ctx context.Context) ([]byte, string, error) {
	return v.mirror.Load(ctx, v.name)
}

func (v namedValue) Swap(ctx context.Context, version string, value []byte) error {
	return v.mirror.Swap(ctx, v.name, version, value)
}

type storedValue struct {
	value   []byte
	version string
}

func swapValue(t *testing.T, m Mirror, name, version string, value []byte) error {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	return m.Swap(ctx, name, version, value)
}

// loadValues returns the values with these names.
func loadValues(t *testing.T, m Mirror, names []string) map[string]storedValue {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	all := make(map[string]storedValue)
	for _, name := range names {
		value, version, err := m.Load(ctx, name)
		if err != nil {
			t.Fatalf("Load of %s: %v", name, err)
		}
		all[name] = storedValue{value, version}
	}
	return all
}

// expectValues checks that each value but the written one is as before, and returns all values.
func expectValues(t *testing.T, m Mirror, before map[string]storedValue, written, when string) map[string]storedValue {
	t.Helper()
	now := loadValues(t, m, slices.Collect(maps.Keys(before)))
	for name, want := range before {
		if got := now[name]; name != written && (got.version != want.version || !bytes.Equal(got.value, want.value)) {
			t.Fatalf("%s, %s has changed: it has %d bytes and the version %q; want %d and %q",
				when, name, len(got.value), got.version, len(want.value), want.version)
		}
	}
	return now
}
