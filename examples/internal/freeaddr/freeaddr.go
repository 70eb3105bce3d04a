// Package freeaddr gives the tests of example programs addresses to listen at.
package freeaddr

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
)

// New returns a free loopback address. Its port is below the range from which the system assigns
// ports, so it stays free until the test uses it, and between two starts of a program.
//
// A program needs time to start listening, and another call could choose its port meanwhile. So the
// test holds the UDP port with the same number, which reserves it against calls in other processes too.
func New(t testing.TB) string {
	t.Helper()
	for range 1000 {
		addr := fmt.Sprintf("127.0.0.1:%d", 10_000+rand.IntN(20_000))
		reservation, err := net.ListenPacket("udp", addr)
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })
		if l, err := net.Listen("tcp", addr); err == nil {
			defer l.Close()
			return l.Addr().String()
		}
	}
	t.Fatal("no port is free")
	return ""
}
