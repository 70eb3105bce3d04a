package state

import (
	"testing"
	"unsafe"
)

// An entry fits into the allocator's size class of 112 bytes, because one more byte would cost 128
// bytes for each of millions of keys.
func TestEntryFitsIn112Bytes(t *testing.T) {
	if size := unsafe.Sizeof(entry{}); size > 112 {
		t.Errorf("the record of an entry takes %d bytes", size)
	}
}
