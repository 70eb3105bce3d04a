package lifeline

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// keepAlive keeps connection tracking from forgetting a lifeline, which is idle for as long as the
// sessions stay the same. It also ends a lifeline if the other machine has not responded for 15 s.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 2 * time.Second, Count: 5}

var errNoSignatures = fmt.Errorf(
	"%w: the kernel does not sign TCP segments (gVisor, FIPS mode, Linux before 5.8, or no CONFIG_TCP_MD5SIG)",
	ErrUnsupported)

// Supported returns ErrUnsupported if this system can have no lifelines. On Linux it returns nil,
// because only KernelSocket can find out.
func Supported() error { return nil }

// kernelSocket is a TCP socket of Linux.
type kernelSocket struct {
	conn    *net.TCPConn
	raw     syscall.RawConn
	domain  int    // AF_INET or AF_INET6
	cookie  uint64 // the kernel's unique ID of the socket (SO_COOKIE)
	mapping []byte // the memory mapping that keeps the socket open; nil before Pin

	// setOption is unix.SetsockoptTCPMD5Sig, unless a test simulates another kernel.
	setOption func(fd, level, option int, key *unix.TCPMD5Sig) error
}

// KernelSocket tests that the kernel signs the segments of conn, and turns TCP keepalive on. It
// returns ErrUnsupported if the kernel does not sign.
func KernelSocket(conn net.Conn) (Socket, error) {
	return newKernelSocket(conn, unix.SetsockoptTCPMD5Sig)
}

func newKernelSocket(conn net.Conn, setOption func(int, int, int, *unix.TCPMD5Sig) error) (Socket, error) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return nil, fmt.Errorf("%w: the connection is not TCP", ErrUnsupported)
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil, err
	}
	s := &kernelSocket{conn: tcp, raw: raw, setOption: setOption}
	if err := s.withDescriptor(s.checkSigning); err != nil {
		return nil, err
	}
	if err := tcp.SetKeepAliveConfig(keepAlive); err != nil {
		return nil, err
	}
	return s, nil
}

// checkSigning tests that the socket is plain TCP and that the kernel keeps keys for it. It also
// records the socket's domain and cookie.
func (s *kernelSocket) checkSigning(fd int) error {
	protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	if err != nil || protocol == 0 {
		return errNoSignatures // the kernel does not report the protocol
	}
	if protocol != unix.IPPROTO_TCP {
		return fmt.Errorf("%w: the socket is not plain TCP", ErrUnsupported)
	}
	s.domain, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return os.NewSyscallError("getsockopt", err)
	}
	err = s.setKey(fd, s.wildcardAddrs()[0], nil)
	if !errors.Is(err, unix.ENOENT) {
		return errNoSignatures
	}
	if err := s.checkRoomForKeys(fd); err != nil {
		return fmt.Errorf("%w: the kernel takes no key (FIPS mode, or a small net.core.optmem_max): %v",
			ErrUnsupported, err)
	}
	s.cookie, err = unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE)
	return os.NewSyscallError("getsockopt", err)
}

// checkRoomForKeys sets as many keys as Sign will, for addresses that no peer has, and deletes them.
// A kernel in FIPS mode fails only now: with EOPNOTSUPP, or before Linux 6.19 with ENOMEM.
func (s *kernelSocket) checkRoomForKeys(fd int) error {
	for _, length := range []uint16{1, 0} {
		for _, addr := range s.wildcardAddrs() {
			unused := unix.TCPMD5Sig{Addr: addr, Keylen: length}
			if err := s.setOption(fd, unix.IPPROTO_TCP, unix.TCP_MD5SIG, &unused); err != nil {
				return err
			}
		}
	}
	return nil
}

// withDescriptor calls f with the socket's file descriptor.
func (s *kernelSocket) withDescriptor(f func(fd int) error) error {
	var inner error
	if err := s.raw.Control(func(fd uintptr) { inner = f(int(fd)) }); err != nil {
		return err
	}
	return inner
}

// wildcardAddrs returns the wildcard address of each family that the socket supports. An IPv6
// socket supports IPv4 too, and the kernel keeps the keys of the two families apart.
func (s *kernelSocket) wildcardAddrs() []unix.SockaddrStorage {
	unspecified := unix.SockaddrStorage{Family: uint16(s.domain)}
	if s.domain == unix.AF_INET {
		return []unix.SockaddrStorage{unspecified}
	}
	const portAndFlow = 6
	mapped := unspecified
	copy(mapped.Data[portAndFlow:], net.IPv4zero.To16())
	return []unix.SockaddrStorage{unspecified, mapped}
}

// setKey sets the key for every address of a family. An empty key deletes it.
func (s *kernelSocket) setKey(fd int, family unix.SockaddrStorage, key []byte) error {
	sig := unix.TCPMD5Sig{Addr: family, Keylen: uint16(len(key))}
	sig.Flags, sig.Prefixlen = unix.TCP_MD5SIG_FLAG_PREFIX, 0
	copy(sig.Key[:], key)
	return s.setOption(fd, unix.IPPROTO_TCP, unix.TCP_MD5SIG_EXT, &sig)
}

func (s *kernelSocket) Sign(key []byte) error {
	return s.withDescriptor(func(fd int) error {
		for _, family := range s.wildcardAddrs() {
			if err := s.setKey(fd, family, key); err != nil {
				return fmt.Errorf("set the key for TCP signatures: %w", err)
			}
		}
		return nil
	})
}

func (s *kernelSocket) Unsign() {
	_ = s.withDescriptor(func(fd int) error {
		for _, family := range s.wildcardAddrs() {
			_ = s.setKey(fd, family, nil) // fails if no key is set
		}
		return nil
	})
}

func (s *kernelSocket) Idle() bool {
	var memory [unix.SK_MEMINFO_VARS]uint32
	size := uint32(unsafe.Sizeof(memory))
	err := s.withDescriptor(func(fd int) error {
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&memory)), uintptr(unsafe.Pointer(&size)), 0)
		if errno != 0 {
			return errno
		}
		return nil
	})
	return err == nil && memory[unix.SK_MEMINFO_RMEM_ALLOC] == 0 && s.inState(unix.BPF_TCP_ESTABLISHED)
}

func (s *kernelSocket) Finished() bool { return s.inState(unix.BPF_TCP_CLOSE_WAIT) }

// inState reports whether the connection is in the given TCP state.
func (s *kernelSocket) inState(state uint8) bool {
	var info *unix.TCPInfo
	err := s.withDescriptor(func(fd int) (err error) {
		info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err
	})
	return err == nil && info.State == state
}

func (s *kernelSocket) Pin() error {
	return s.withDescriptor(func(fd int) error {
		mapping, err := unix.Mmap(fd, 0, os.Getpagesize(), unix.PROT_READ, unix.MAP_SHARED)
		if err != nil {
			return fmt.Errorf("map the socket: %w", err)
		}
		s.mapping = mapping
		// If other code has closed the descriptor just now, something else was mapped.
		if !s.ownsDescriptor(fd) {
			return errors.New("other code has closed the socket's descriptor")
		}
		return nil
	})
}

// ownsDescriptor reports whether fd still refers to this socket. If it does, no other code has
// closed fd so far.
func (s *kernelSocket) ownsDescriptor(fd int) bool {
	cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE)
	return err == nil && cookie == s.cookie
}

func (s *kernelSocket) Reset() {
	resets := false
	_ = s.withDescriptor(func(fd int) error {
		err := unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		resets = err == nil && s.ownsDescriptor(fd)
		return nil
	})
	_ = s.conn.Close()
	// If other code has closed the descriptor, the mapping is the last reference, and removing it
	// would send a signed FIN from a process that lives. So the mapping then stays until the
	// process exits.
	if resets && s.mapping != nil {
		_ = unix.Munmap(s.mapping)
		s.mapping = nil
	}
}

// writeSegment writes b so that the kernel joins it to no later write.
func writeSegment(conn net.Conn, b []byte) error {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		_, err := conn.Write(b)
		return err
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	err = raw.Write(func(fd uintptr) (done bool) {
		for len(b) > 0 && sendErr == nil {
			n, err := unix.SendmsgN(int(fd), b, nil, nil, unix.MSG_EOR|unix.MSG_NOSIGNAL)
			switch err {
			case nil:
				b = b[n:]
			case unix.EINTR:
			case unix.EAGAIN:
				return false
			default:
				sendErr = os.NewSyscallError("sendmsg", err)
			}
		}
		return true
	})
	return errors.Join(err, sendErr)
}
