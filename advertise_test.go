package chubby

import (
	"crypto/tls"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A replica with a mirror and without Join listens on port 8900, and has a random ID only on a free port.
func TestDefaultsOfReplicaWithoutJoin(t *testing.T) {
	host, err := os.Hostname()
	if err != nil {
		t.Skip(err)
	}
	secret := make([]byte, 32)
	for _, c := range []struct {
		name       string
		options    Options
		listen, id string // An empty id stands for a random one.
	}{
		{"nothing", Options{}, ":8900", host},
		{"Expect", Options{Expect: 3, Listen: "127.0.0.1:0"}, "127.0.0.1:0", ""},
		{"ID", Options{ID: "a", Listen: "127.0.0.1:0"}, "127.0.0.1:0", "a"},
		{"Secret", Options{Secret: secret}, ":8900", host},
		{"TLS", Options{TLS: new(tls.Config)}, ":8900", host},
		{"Insecure", Options{Insecure: true}, ":8900", host},
		{"Advertise", Options{Advertise: "127.0.0.1:8900"}, ":8900", host},
		{"Network", Options{Network: memnet.New().Host("a")}, ":8900", host},
		{"Secret and a free port", Options{Secret: secret, Listen: ":0"}, ":0", ""},
		{"TLS and a free port", Options{TLS: new(tls.Config), Listen: ":0"}, ":0", host},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.options.Mirror = new(memmirror.Store)
			o, twin := c.options.withDefaults(), c.options.withDefaults()
			if o.Listen != c.listen || o.Expect != 1 || len(o.Peers) > 0 {
				t.Errorf("got Listen %q, Expect %d and Peers %v, want %q, 1 and none", o.Listen, o.Expect, o.Peers, c.listen)
			}
			if isRandom := o.ID != twin.ID && strings.HasPrefix(o.ID, host+"-"); c.id == "" && !isRandom || c.id != "" && o.ID != c.id {
				t.Errorf("got the IDs %q and %q, want %q", o.ID, twin.ID, c.id)
			}
		})
	}
}

// Open refuses a mirror or a network in Advertise where it cannot work, and says why.
func TestOpenRefusesMisplacedMirrorOrNetwork(t *testing.T) {
	mirror := new(memmirror.Store)
	for _, c := range []struct {
		name    string
		options Options
		want    error
		text    string
	}{
		{"Nonvoter", Options{Mirror: mirror, Nonvoter: true}, ErrBadOptions, "give a nonvoter Join, and no Mirror"},
		{"Dir", Options{Mirror: mirror, Dir: t.TempDir()}, ErrBadOptions, "without Dir and Peers"},
		{"Join without Expect", Options{Mirror: mirror, ID: "a", Join: []string{"127.0.0.1:1"}}, ErrBadOptions, "beside Join it needs Expect"},
		{"no credentials", Options{Mirror: mirror}, ErrInsecureListen, "on one laptop, set Listen (CHUBBY_LISTEN) to 127.0.0.1:0"},
		{"Advertise without credentials", Options{Mirror: mirror, Advertise: "127.0.0.1:8900"}, ErrInsecureListen, `Listen ":8900"`},
		{"a network without Listen", Options{Advertise: "127.0.0.1/32"}, ErrBadOptions, "no Listen to advertise"},
		{"a mistyped network", Options{Mirror: mirror, Advertise: "127.0.0.0/33:8900"}, ErrBadOptions, "write a network as"},
		{"a foreign network", Options{Mirror: mirror, Advertise: "240.0.0.0/32"}, ErrBadOptions, "no address in that network"},
	} {
		t.Run(c.name, func(t *testing.T) {
			n, err := Open(c.options)
			if err == nil {
				n.Close()
			}
			if !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.text) {
				t.Errorf("got %v, want %v with %q", err, c.want, c.text)
			}
		})
	}
}

// A cell of one lists itself in Peers with its address in the network that Advertise names.
func TestCellOfOneAdvertisesAddressInNetwork(t *testing.T) {
	o := Options{Expect: 1, Listen: "127.0.0.1:7000", Advertise: "127.0.0.1/32"}.withDefaults()
	if err := o.validate(); err != nil || o.Peers[o.ID] != "127.0.0.1:7000" {
		t.Errorf("got %v and %v, want 127.0.0.1:7000", o.Peers, err)
	}
}

// LoadDialEnv leaves Addrs empty for a mirror, but prefers Join, which clients without Mirror need.
func TestLoadDialEnvLeavesAddrsToMirror(t *testing.T) {
	if o, err := loadDialEnv([]string{"CHUBBY_MIRROR=orders"}); err != nil || len(o.Addrs) > 0 {
		t.Errorf("got %v and %v, want no address", o.Addrs, err)
	}
	if o, err := loadDialEnv([]string{"CHUBBY_MIRROR=orders", "CHUBBY_JOIN=orders:8900"}); err != nil || len(o.Addrs) != 1 {
		t.Errorf("got %v and %v, want the address in Join", o.Addrs, err)
	}
}
