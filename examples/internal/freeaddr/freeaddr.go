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
func New(t testing.TB) string {
	t.Helper()
	for range 1000 {
		if l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", 10_000+rand.IntN(20_000))); err == nil {
			defer l.Close()
			return l.Addr().String()
		}
	}
	t.Fatal("no port is free")
	return ""
}
