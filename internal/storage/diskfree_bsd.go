//go:build darwin || freebsd

package storage

import "golang.org/x/sys/unix"

// statfsBlockBytes returns the unit of statfs's block counts. On these systems that is Bsize; the
// preferred I/O size is another field.
func statfsBlockBytes(st *unix.Statfs_t) int64 { return int64(st.Bsize) }
