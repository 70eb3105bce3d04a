package fault

import (
	"errors"
	"io"
	"runtime"
	"syscall"
)

// These are the errors that sockets return on this system. On Windows package syscall has the names
// of Unix too, but no call returns those values.
var (
	ErrConnRefused = chooseErrno(syscall.ECONNREFUSED, 10061)
	errConnReset   = chooseErrno(syscall.ECONNRESET, 10054)
	errConnAborted = chooseErrno(syscall.ECONNABORTED, 10053)
	ErrAddrInUse   = chooseErrno(syscall.EADDRINUSE, 10048)
)

func chooseErrno(unix, winsock syscall.Errno) error {
	if runtime.GOOS == "windows" {
		return winsock
	}
	return unix
}

// ErrSlowDNS means that a dial ended while it waited for the name service.
var ErrSlowDNS = errors.New("DNS has not responded yet")

// IsHangUp reports whether err means that the peer accepted a connection and then closed it.
func IsHangUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, errConnReset) || errors.Is(err, errConnAborted)
}
