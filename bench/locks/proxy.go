//go:build linux

package main

import (
	"encoding/binary"
	"fmt"
	"log"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const proxyPort = "7777"

// proxy is a transparent TCP proxy on the router, like the sidecar of a service mesh. All
// connections from and to A pass through it. Its goroutines end with the run's process.
type proxy struct {
	mu    sync.Mutex
	conns []*proxiedConn
}

// proxiedConn is the two halves of one connection through the proxy.
type proxiedConn struct {
	holderSide *net.TCPConn
	serverSide *net.TCPConn
	severed    atomic.Int32 // a severMode, or 0 while the connection is whole
}

// severMode says how the proxy breaks a connection.
type severMode int32

const (
	severWithReset severMode = iota + 1 // the server gets a reset at once, and A gets one when it next sends
	severSilently                       // the server gets a FIN, and the proxy discards what A sends
)

func startProxy() *proxy {
	listener := must(net.Listen("tcp4", ":"+proxyPort))
	execute("nft", fmt.Sprintf(`table ip proxy {
		chain prerouting {
			type nat hook prerouting priority -100
			ip saddr %[1]s meta l4proto tcp redirect to :%[2]s
			ip daddr %[1]s meta l4proto tcp redirect to :%[2]s
		}
	}`, holderHost, proxyPort))
	p := new(proxy)
	go func() {
		for {
			go p.serve(must(listener.Accept()).(*net.TCPConn))
		}
	}()
	return p
}

func (p *proxy) serve(accepted *net.TCPConn) {
	destination := originalDestination(accepted)
	dialled, err := net.DialTCP("tcp4", nil, net.TCPAddrFromAddrPort(destination))
	if err != nil {
		resetConn(accepted)
		return
	}
	c := &proxiedConn{holderSide: accepted, serverSide: dialled}
	if destination.Addr().String() == holderHost {
		c.holderSide, c.serverSide = dialled, accepted
	}
	p.mu.Lock()
	p.conns = append(p.conns, c)
	p.mu.Unlock()
	go c.forward(c.serverSide, c.holderSide)
	c.forward(c.holderSide, c.serverSide)
}

// forward copies bytes in one direction until the connection ends or is severed.
func (c *proxiedConn) forward(from, to *net.TCPConn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		switch mode := severMode(c.severed.Load()); {
		case mode != 0 && (from == c.serverSide || err != nil):
			return
		case mode == severWithReset:
			resetConn(c.holderSide)
			return
		case mode == severSilently:
			// Discard the bytes.
		case err != nil:
			from.Close()
			to.Close()
			return
		default:
			to.Write(buf[:n]) // if this fails, so does the read in the other direction
		}
	}
}

// sever breaks all present connections. Later connections pass as usual.
func (p *proxy) sever(mode severMode) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.conns) == 0 {
		log.Fatal("no connection went through the proxy")
	}
	for _, c := range p.conns {
		c.severed.Store(int32(mode))
		if mode == severWithReset {
			resetConn(c.serverSide)
		} else {
			c.serverSide.Close()
		}
	}
}

// resetConn closes a connection with a reset in place of a FIN.
func resetConn(c *net.TCPConn) {
	c.SetLinger(0)
	c.Close()
}

// originalDestination returns the address that a redirected connection was dialled to.
func originalDestination(c *net.TCPConn) netip.AddrPort {
	// The kernel responds with a sockaddr_in. Package unix has no getter for that, but the first field
	// of IPv6Mreq has the same size.
	var sockaddr [16]byte
	check(must(c.SyscallConn()).Control(func(fd uintptr) {
		sockaddr = must(unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST)).Multiaddr
	}))
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(sockaddr[4:8])), binary.BigEndian.Uint16(sockaddr[2:4]))
}
