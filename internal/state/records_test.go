package state

import (
	"testing"
	"unsafe"
)

// The in-memory record of a key takes at most 112 bytes, because Go would round a larger record up
// to 128 bytes, which adds up over millions of keys.
func TestEntryFitsIn112Bytes(t *testing.T) {
	if size := unsafe.Sizeof(entry{}); size > 112 {
		t.Errorf("the record of an entry takes %d bytes", size)
	}
}
