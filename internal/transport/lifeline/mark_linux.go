package lifeline

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Kernel keeps each mark as a file in memory, which the containers of a pod share. A mark that exists and is not
// locked proves that the address space of its process has ended:
//
//   - The file has the server's random name, and is on a tmpfs. So only the kernel that has run that server has it.
//     A boot ID would also match in a clone of the machine.
//   - The file gets that name only when it is locked, and only a mapping keeps the lock. So no stray close(2) ends it.
//   - A file of another user counts for nothing, because anybody may write in /dev/shm.
type Kernel struct {
	dir string // for tests; the default is /dev/shm
}

const (
	markPrefix = "chubby-mark-"
	stampBytes = 8

	// An unused mark of another cell may be the proof that a restarting process needs. So the first sweep that finds it
	// only gives it staleMode, and a sweep after staleTime removes it.
	staleMode = 0o400
	staleTime = 10 * time.Minute
)

func (k Kernel) prefix() string { return filepath.Join(cmp.Or(k.dir, "/dev/shm"), markPrefix) }

// pathOf hashes both names, which may have any length. Without a server, it is the prefix of a cell's marks.
func (k Kernel) pathOf(cell, server string) string {
	path := fmt.Sprintf("%s%.8x-", k.prefix(), sha256.Sum256([]byte(cell)))
	if server != "" {
		path += fmt.Sprintf("%x", sha256.Sum256([]byte(server)))
	}
	return path
}

type kernelMark struct {
	path    string
	mapping []byte
}

// NewMark implements Machine.
func (k Kernel) NewMark(cell, server string) (Mark, error) {
	k.sweep(cell)
	f, err := os.CreateTemp(filepath.Split(k.prefix()))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	defer os.Remove(f.Name())
	// Without the write, Set would crash the process if the file system is full.
	if _, err := f.Write(make([]byte, stampBytes)); err != nil {
		return nil, err
	}
	m := &kernelMark{path: k.pathOf(cell, server)}
	if err = unix.Flock(int(f.Fd()), unix.LOCK_EX); err == nil { // Another process's sweep may have it for a moment.
		m.mapping, err = unix.Mmap(int(f.Fd()), 0, stampBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot lock and map %s: %w", f.Name(), err)
	}
	_ = f.Close()
	// Another kernel, such as gVisor, may end the lock with the descriptor.
	if _, why := readUnused(f.Name()); why != unix.EWOULDBLOCK {
		err = fmt.Errorf("%s is no tmpfs on which a mapping keeps a lock", filepath.Dir(m.path))
	} else if err = os.Rename(f.Name(), m.path); err == nil {
		return m, nil
	}
	_ = unix.Munmap(m.mapping)
	return nil, err
}

func (m *kernelMark) Set(stamp uint64) {
	atomic.StoreUint64((*uint64)(unsafe.Pointer(&m.mapping[0])), stamp)
}

func (m *kernelMark) End(hasExited bool) {
	if !hasExited {
		m.Set(0) // Another process may have opened the file already.
		_ = os.Remove(m.path)
	}
	_ = unix.Munmap(m.mapping)
}

// ReadMark implements Machine.
func (k Kernel) ReadMark(cell, server string) uint64 {
	stamp, _ := readUnused(k.pathOf(cell, server))
	return stamp
}

// sweep removes the unused marks of the cell, and the stale ones of other cells.
func (k Kernel) sweep(cell string) {
	paths, _ := filepath.Glob(k.prefix() + "*")
	for _, path := range paths {
		var file unix.Stat_t
		switch _, err := readUnused(path); {
		case err != nil || unix.Lstat(path, &file) != nil:
		case strings.HasPrefix(path, k.pathOf(cell, "")),
			file.Mode&0o777 == staleMode && time.Since(time.Unix(file.Mtim.Unix())) > staleTime:
			_ = os.Remove(path)
		case file.Mode&0o777 != staleMode && os.Chtimes(path, time.Time{}, time.Now()) == nil:
			_ = os.Chmod(path, staleMode)
		}
	}
}

// readUnused returns the stamp in a file of this user on a tmpfs, or EWOULDBLOCK if a process has the file's lock.
func readUnused(path string) (uint64, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	var file unix.Stat_t
	var system unix.Statfs_t
	if unix.Fstat(fd, &file) != nil || int(file.Uid) != os.Geteuid() || unix.Fstatfs(fd, &system) != nil || system.Type != unix.TMPFS_MAGIC {
		return 0, os.ErrInvalid
	}
	if err := unix.Flock(fd, unix.LOCK_SH|unix.LOCK_NB); err != nil {
		return 0, err
	}
	var stamp [stampBytes]byte
	if n, _ := unix.Read(fd, stamp[:]); n != len(stamp) { // Its process has ended within NewMark.
		return 0, nil
	}
	return binary.NativeEndian.Uint64(stamp[:]), nil
}
