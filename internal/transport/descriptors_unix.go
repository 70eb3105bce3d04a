//go:build unix

package transport

import (
	"net"
	"syscall"
)

// isLowOnDescriptors reports whether the process has so few file descriptors left that they are
// reserved for members, files and operators.
//
// The system always assigns the lowest free number. So the descriptor of a new connection shows how
// many are in use, by any part of the process.
func isLowOnDescriptors(conn net.Conn) bool {
	var limit syscall.Rlimit
	c, ok := conn.(syscall.Conn)
	if !ok || syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return false
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	taken, most := uint64(0), uint64(limit.Cur)
	if raw.Control(func(fd uintptr) { taken = uint64(fd) }) != nil {
		return false
	}
	return taken >= most-min(most/4, reservedDescriptors)
}
