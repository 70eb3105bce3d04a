package storage

import "testing"

// Numbers that are on disks are for ever.
func TestNumbers(t *testing.T) {
	if recordKindEntries != 1 || recordKindReset != 2 || bootClean != 0 || bootOpen != 1 || bootLost != 2 || storeFormat != 1 || journalFormat != 1 {
		t.Error("a number that is on disks has changed")
	}
}
