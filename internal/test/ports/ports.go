// Package ports finds free ports for the servers of tests and benchmarks.
package ports

import (
	"fmt"
	"math/rand/v2"
	"net"
)

// FreeAddrs returns n different loopback addresses on which nobody listens. Their ports lie below
// the range for outgoing connections, which could otherwise take the port of a server that is down.
//
// It skips a port whose UDP port is in use, because that is how other tests reserve their ports.
func FreeAddrs(n int) (addrs []string, err error) {
	const first, last = 10000, 30000
	for try := 0; len(addrs) < n; try++ {
		if try == 1000 {
			return nil, fmt.Errorf("no %d free ports between %d and %d", n, first, last)
		}
		addr := fmt.Sprint("127.0.0.1:", first+rand.IntN(last-first))
		reservation, err := net.ListenPacket("udp", addr)
		if err != nil {
			continue
		}
		defer reservation.Close()
		if l, err := net.Listen("tcp", addr); err == nil {
			defer l.Close() // only at the end, so that no port is chosen twice
			addrs = append(addrs, l.Addr().String())
		}
	}
	return addrs, nil
}
