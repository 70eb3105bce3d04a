package freeaddr

import "testing"

// A test gets no address twice, even if nothing listens at the earlier ones yet.
func TestNewReturnsNoAddressTwice(t *testing.T) {
	seen := make(map[string]bool)
	for range 500 {
		addr := New(t)
		if seen[addr] {
			t.Fatalf("got %s again after %d addresses", addr, len(seen))
		}
		seen[addr] = true
	}
}
