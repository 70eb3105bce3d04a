package storage

import (
	"testing"

	"golang.org/x/sys/unix"
)

// A file system may prefer to be read in larger pieces than those in which it counts its space, as
// network disks do. What it has left must be what df says, or a node goes on writing below
// Limits.MinFreeDisk.
func TestFreeBytesOfLargePieces(t *testing.T) {
	for _, c := range []struct {
		name string
		st   unix.Statfs_t
	}{
		{"larger blocks", unix.Statfs_t{Bsize: 1 << 20, Frsize: 4 << 10, Blocks: 1 << 20, Bfree: 20 << 10, Bavail: 10 << 10}},
		{"the same", unix.Statfs_t{Bsize: 4 << 10, Frsize: 4 << 10, Bavail: 10 << 10}},
		{"nothing said of pieces", unix.Statfs_t{Bsize: 4 << 10, Bavail: 10 << 10}},
	} {
		if free := availableBytes(&c.st); free != 40<<20 {
			t.Errorf("%s: %d MiB are left, want 40", c.name, free>>20)
		}
	}
}
