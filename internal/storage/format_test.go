package storage

import "testing"

// The constants of the on-disk format keep their values, because existing directories contain them.
func TestOnDiskConstantsDoNotChange(t *testing.T) {
	if recordKindEntries != 1 || recordKindReset != 2 || bootClean != 0 || bootOpen != 1 || bootLost != 2 || storeFormat != 1 || journalFormat != 1 {
		t.Error("a number that is on disks has changed")
	}
}
