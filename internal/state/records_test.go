package state

import (
	"testing"
	"unsafe"
)

// Millions of entries may be in memory, and each write makes a record: the runtime has pieces of
// 112 bytes, and of 128 for one that is a byte larger.
func TestRecordSize(t *testing.T) {
	if size := unsafe.Sizeof(entry{}); size > 112 {
		t.Errorf("the record of an entry takes %d bytes", size)
	}
}
