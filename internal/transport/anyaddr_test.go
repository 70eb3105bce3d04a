package transport

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// dialCountingHost is a network with DNS names that counts its dials.
type dialCountingHost struct {
	memnet.Named
	dials atomic.Int32
}

func (h *dialCountingHost) Dial(ctx context.Context, addr string) (net.Conn, error) {
	h.dials.Add(1)
	return h.Named.Dial(ctx, addr)
}

// A status request to a DNS name gets past frozen nodes, without a second connection to a slow node.
func TestStatusCallSkipsFrozenAddressesOfName(t *testing.T) {
	for _, test := range []struct {
		hosts string // the addresses of the name, each named after its behavior
		want  string // the node that responds, or "" for an error
		took  time.Duration
		dials int32
	}{
		{"quick frozen", "quick", 0, 1},
		{"frozen quick", "quick", otherAddrsDelay, 2},
		{"frozen1 frozen2 dead frozen3 quick", "quick", otherAddrsDelay, 5},
		{"slow", "slow", time.Second, 1},
		{"slow fd00::1", "slow", time.Second, 1}, // one machine with both IP families
		{"slow dead", "slow", time.Second, 2},
		{"frozen1 frozen2", "", 2 * time.Second, 2},
	} {
		t.Run(test.hosts, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network, hosts := memnet.New(), strings.Fields(test.hosts)
				network.Name("orders", hosts...)
				for _, host := range hosts {
					switch {
					case strings.HasPrefix(host, "frozen"):
						l, err := network.Host(host).Listen(t.Context(), ":1")
						if err != nil {
							t.Fatal(err)
						}
						defer l.Close()
					case host == "quick", host == "slow":
						node := newTestTransport(t, network, host, func(c *Config) { c.Listen = ":1" })
						node.Handle(wire.KindStatus, func(context.Context, PeerInfo, []byte) ([]byte, error) {
							if host == "slow" {
								time.Sleep(time.Second)
							}
							return []byte(host), nil
						})
					}
				}
				host := &dialCountingHost{Named: memnet.Named{Host: network.Host("caller")}}
				caller := newTestTransport(t, network, "caller", func(c *Config) { c.Network = host })
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()

				began := time.Now()
				peer, got, err := caller.CallAddr(ctx, "orders:1", wire.KindStatus, nil)
				if string(got) != test.want || peer.ID != test.want || (err != nil) != (test.want == "") {
					t.Errorf("got %q from %q with error %v, want %q", got, peer.ID, err, test.want)
				}
				took, dials := time.Since(began).Round(100*time.Millisecond), host.dials.Load()
				if took != test.took || dials != test.dials {
					t.Errorf("got %d dials in %v, want %d in %v", dials, took, test.dials, test.took)
				}
			})
		})
	}
}
