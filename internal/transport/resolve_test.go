package transport

import (
	"testing"

	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A Network of the program may listen on loopback and still be reachable from other machines.
func TestBoundAddrIsKnownOnlyForPlainTCP(t *testing.T) {
	listenOn := func(n Network) *Transport {
		return newTestTransport(t, memnet.New(), "a", func(c *Config) {
			c.Network, c.Listen, c.Advertise = n, "127.0.0.1:0", ""
		})
	}
	if plain := listenOn(TCP{}); plain.BoundAddr() != plain.Addr() {
		t.Errorf("got %q with TCP, want %q", plain.BoundAddr(), plain.Addr())
	}
	type tunnel struct{ TCP }
	if got := listenOn(tunnel{}).BoundAddr(); got != "" {
		t.Errorf("got %q with a Network of the program, want none", got)
	}
}
