//go:build linux

package main

import (
	"encoding/binary"
	"maps"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/chubbygo/chubby/bench/internal/child"
)

// forger is a middlebox on the lab's router that closes connections with forged segments that have
// the right sequence numbers.
type forger struct {
	mu    sync.Mutex
	flows map[flow]position // the TCP flows towards the members
}

type flow struct{ from, to netip.AddrPort }

// position has the next sequence numbers of a flow, and says whether the flow is signed.
type position struct {
	seq, ack uint32
	signed   bool
}

const (
	headerBytes  = 20 // of IPv4 and of TCP, without options
	flagFIN      = 0x01
	flagRST      = 0x04
	flagACK      = 0x10
	optionMD5    = 19
	optionMD5Len = 18
)

var be = binary.BigEndian

// startForger begins to follow the connections on one of the router's interfaces.
func startForger(device string) *forger {
	all := binary.NativeEndian.Uint16(be.AppendUint16(nil, unix.ETH_P_ALL))
	tap, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		err = unix.SetsockoptInt(tap, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 8<<20)
	}
	if err != nil {
		skip("the router cannot capture packets: %v", err)
	}
	check(unix.Bind(tap, &unix.SockaddrLinklayer{Protocol: all, Ifindex: must(net.InterfaceByName(device)).Index}))
	f := &forger{flows: make(map[flow]position)}
	go func() {
		packet := make([]byte, 128)
		for {
			n, _ := unix.Read(tap, packet)
			if n >= 2*headerBytes && packet[0] == 0x45 && packet[9] == unix.IPPROTO_TCP {
				f.recordPacket(packet[:n])
			}
		}
	}()
	return f
}

func (f *forger) recordPacket(packet []byte) {
	tcp := packet[headerBytes:]
	key := flow{
		from: netip.AddrPortFrom(netip.AddrFrom4([4]byte(packet[12:])), be.Uint16(tcp)),
		to:   netip.AddrPortFrom(netip.AddrFrom4([4]byte(packet[16:])), be.Uint16(tcp[2:])),
	}
	if strconv.Itoa(int(key.to.Port())) != port {
		return
	}
	header := int(tcp[12]>>4) * 4
	at := position{
		seq:    be.Uint32(tcp[4:]) + uint32(int(be.Uint16(packet[2:]))-headerBytes-header),
		ack:    be.Uint32(tcp[8:]),
		signed: header > headerBytes+2 && tcp[headerBytes+2] == optionMD5, // the first option, after two NOPs
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if old, known := f.flows[key]; !known || int32(at.seq-old.seq) >= 0 { // a keepalive probe is one behind
		f.flows[key] = at
	}
}

// forge closes each connection that comes from host, with FINs and then with resets, each without a
// signature and with a wrong one. It returns how many of the connections are signed.
func (f *forger) forge(host string) (signed int) {
	f.mu.Lock()
	flows := maps.Clone(f.flows)
	f.mu.Unlock()
	maps.DeleteFunc(flows, func(key flow, _ position) bool { return key.from.Addr().String() != host })
	out := must(unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW))
	defer unix.Close(out)
	wrongSignature := append([]byte{1, 1, optionMD5, optionMD5Len}, make([]byte, 16)...)
	for _, flags := range []byte{flagFIN | flagACK, flagRST} {
		for key, at := range flows {
			for _, options := range [][]byte{nil, wrongSignature} {
				to := &unix.SockaddrInet4{Addr: key.to.Addr().As4()}
				check(unix.Sendto(out, buildPacket(key, at, flags, options), 0, to))
			}
		}
		time.Sleep(300 * time.Millisecond) // an immediate reset would hide that the member accepted the FIN
	}
	for _, at := range flows {
		if at.signed {
			signed++
		}
	}
	return signed
}

// buildPacket returns an IP packet with a TCP segment. The kernel fills in its length and checksum.
func buildPacket(key flow, at position, flags byte, options []byte) []byte {
	tcp := be.AppendUint16(be.AppendUint16(nil, key.from.Port()), key.to.Port())
	tcp = be.AppendUint32(be.AppendUint32(tcp, at.seq), at.ack)
	tcp = append(tcp, byte((headerBytes+len(options))/4<<4), flags, 1, 0, 0, 0, 0, 0)
	tcp = append(tcp, options...)
	addrs := append(key.from.Addr().AsSlice(), key.to.Addr().AsSlice()...)
	sum := uint32(unix.IPPROTO_TCP + len(tcp))
	for word := range slices.Chunk(slices.Concat(addrs, tcp), 2) {
		sum += uint32(be.Uint16(word))
	}
	for sum > 0xffff {
		sum = sum&0xffff + sum>>16
	}
	be.PutUint16(tcp[16:], ^uint16(sum))
	return slices.Concat([]byte{0x45, 0, 0, 0, 0, 0, 0, 0, 64, unix.IPPROTO_TCP, 0, 0}, addrs, tcp)
}

// countDroppedUnsigned returns how many segments the kernel has dropped on two members' machines
// for lack of a signature. A rise shows that the forged segments reached the lifelines.
func (l *lab) countDroppedUnsigned() (dropped int) {
	for _, machine := range []string{"b", "c"} {
		netstat := must(child.Output(exec.Command("cat", "/proc/net/netstat"), l.machines[machine].Enter))
		lines := strings.Split(netstat, "\n")
		names, values := strings.Fields(lines[0]), strings.Fields(lines[1])
		dropped += must(strconv.Atoi(values[slices.Index(names, "TCPMD5NotFound")]))
	}
	return dropped
}
