package chubbycaddy

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
)

// reserveAddr returns a loopback address at which nobody listens. Its port is below the range that the
// kernel hands out. The test holds the UDP port with the same number, as a sign to chubby's other tests.
func reserveAddr(t *testing.T) string {
	t.Helper()
	for range 1000 {
		addr := fmt.Sprint("127.0.0.1:", 10_000+rand.IntN(20_000))
		reservation, err := net.ListenPacket("udp", addr)
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })
		if l, err := net.Listen("tcp", addr); err == nil {
			l.Close()
			return addr
		}
	}
	t.Fatal("no port is free")
	return ""
}
