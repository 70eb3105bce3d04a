package ports

import (
	"net"
	"testing"
)

// Reserve returns a free loopback address. Another test could choose it while its server is not
// listening, so the test reserves it until its end, by holding the UDP port with the same number.
func Reserve(t testing.TB) string {
	t.Helper()
	for range 1000 {
		addrs, err := FreeAddrs(1)
		if err != nil {
			t.Fatal(err)
		}
		if reservation, err := net.ListenPacket("udp", addrs[0]); err == nil {
			t.Cleanup(func() { reservation.Close() })
			return addrs[0]
		}
	}
	t.Fatal("no port is free")
	return ""
}
