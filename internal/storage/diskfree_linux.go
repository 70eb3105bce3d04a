package storage

import (
	"cmp"

	"golang.org/x/sys/unix"
)

// statfsBlockBytes returns the unit of statfs's block counts. That is Frsize, except on very old
// kernels and some drivers, which leave it 0 and count in Bsize.
func statfsBlockBytes(st *unix.Statfs_t) int64 { return cmp.Or(int64(st.Frsize), int64(st.Bsize)) }
