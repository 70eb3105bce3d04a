package join

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
)

// Each machine is a list of interfaces and addresses.
const (
	laptop = "wlan0=192.168.1.20/24 wlan0=2001:db8::20/64 wlan0=2001:db8::21/64 docker0=172.17.0.1/16 br-0123456789ab=172.18.0.1/16"
	fly    = "eth0=172.19.4.2/29 eth0=172.19.4.3/29 eth0=2001:db8::2/127 eth0=fdaa:0:1:a7b::2/112"
	swarm  = "eth0=10.0.0.7/24 eth1=10.0.9.4/24 eth2=172.18.0.3/16"
)

func parseMachine(text string) (addrs []machineAddr) {
	for field := range strings.FieldsSeq("lo=127.0.0.1/8 lo=::1/128 " + text) {
		device, prefix, _ := strings.Cut(field, "=")
		addrs = append(addrs, machineAddr{netip.MustParsePrefix(prefix), device, device == "lo"})
	}
	return addrs
}

func checkChoice(t *testing.T, got string, err error, want, refusal string) {
	t.Helper()
	switch {
	case refusal == "" && (got != want || err != nil):
		t.Errorf("got %q and %v, want %q", got, err, want)
	case refusal != "" && (err == nil || !strings.Contains(err.Error(), refusal)):
		t.Errorf("got %q and %v, want an error with %q", got, err, refusal)
	}
}

// A replica takes its machine's only address of the best kind, and otherwise names the candidates.
func TestChooseHost(t *testing.T) {
	for _, c := range []struct{ name, machine, want, refusal string }{
		{name: "a laptop with Docker", machine: laptop, want: "192.168.1.20"},
		{name: "Fargate", machine: "eth0=169.254.172.2/22 eth1=10.0.1.5/24", want: "10.0.1.5"},
		{name: "Fly", machine: fly, want: "fdaa:0:1:a7b::2"},
		{name: "a pod with IPv6", machine: "v4if0=169.254.172.2/22 eth0=2001:db8::5/128", want: "2001:db8::5"},
		{name: "a load balancer's address on loopback", machine: "lo=10.9.9.9/32 eth0=10.0.1.5/24", want: "10.0.1.5"},
		{name: "one address on two interfaces", machine: "eth0=10.0.1.5/24 tun0=10.0.1.5/32", want: "10.0.1.5"},
		{name: "no network", want: "127.0.0.1"},

		{name: "Swarm", machine: swarm, refusal: "has 10.0.0.7/24 on eth0, 10.0.9.4/24 on eth1, 172.18.0.3/16 on eth2; set Advertise"},
		{
			name: "a laptop with a VPN", machine: laptop + " tun0=100.64.0.9/32",
			refusal: "has 192.168.1.20/24 on wlan0, 100.64.0.9/32 on tun0; set Advertise",
		},
		{
			name: "two of IPv4 do not yield to one of IPv6", machine: "eth0=10.0.1.5/24 eth1=10.0.2.5/24 eth0=fd00::5/64",
			refusal: "has 10.0.1.5/24 on eth0, 10.0.2.5/24 on eth1;",
		},
		{name: "two of IPv6", machine: "eth0=fd00::5/64 eth0=2001:db8::5/64", refusal: "has fd00::5/64 on eth0, 2001:db8::5/64 on eth0;"},
		{name: "only a bridge", machine: "br-ex=10.0.1.5/24", refusal: "has 10.0.1.5/24 on br-ex;"},
		{name: "only link-local", machine: "eth0=169.254.8.1/16", refusal: "has 169.254.8.1/16 on eth0;"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := chooseHost(parseMachine(c.machine))
			checkChoice(t, got, err, c.want, c.refusal)
			if _, advice, _ := strings.Cut(fmt.Sprint(err), "; "); strings.Contains(advice, "/") {
				t.Errorf("the advice suggests a network: %s", advice)
			}
		})
	}
}

// A network in Advertise gives the machine's only address in it, and any other value stays as it is.
func TestResolveAdvertise(t *testing.T) {
	const badForm = "write a network as 10.0.9.0/24"
	for _, c := range []struct{ advertise, machine, want, refusal string }{
		{advertise: "10.0.9.0/24", machine: swarm, want: "10.0.9.4:7000"},
		{advertise: "10.0.9.0/24:8900", machine: swarm, want: "10.0.9.4:8900"},
		{advertise: "10.0.9.77/24", machine: swarm, want: "10.0.9.4:7000"},
		{advertise: "fdaa::/16", machine: fly, want: "[fdaa:0:1:a7b::2]:7000"},
		{advertise: "[fdaa::/16]:8900", machine: fly, want: "[fdaa:0:1:a7b::2]:8900"},
		{advertise: "172.17.0.0/16", machine: laptop, want: "172.17.0.1:7000"},
		{advertise: "127.0.0.0/8", machine: laptop, want: "127.0.0.1:7000"},

		{advertise: "", want: ""},
		{advertise: "10.0.9.4:8900", want: "10.0.9.4:8900"},
		{advertise: "[fd00::1]:8900", want: "[fd00::1]:8900"},
		{advertise: "/run/orders.sock:1", want: "/run/orders.sock:1"},
		{advertise: "http://10.0.9.4/24", want: "http://10.0.9.4/24"},

		{advertise: "10.0.8.0/24", machine: swarm, refusal: "no address in that network; it has 127.0.0.1/8 on lo, ::1/128 on lo, 10.0.0.7/24"},
		{advertise: "fd00::/8", machine: swarm, refusal: "no address in that network"},
		{advertise: "10.0.0.0/8", machine: swarm, refusal: "several addresses in that network: 10.0.0.7/24 on eth0, 10.0.9.4/24 on eth1;"},
		{advertise: "2001:db8::/64", machine: laptop, refusal: "several addresses"},
		{advertise: "10.0.9.0/33", machine: swarm, refusal: badForm},
		{advertise: "10.0.9.0/24:", machine: swarm, refusal: badForm},
		{advertise: "10.0.9.0/", machine: swarm, refusal: badForm},
		{advertise: "fdaa::/16:8900", machine: fly, refusal: badForm},
		{advertise: "[fdaa::]/16:8900", machine: fly, refusal: badForm},
	} {
		t.Run(c.advertise, func(t *testing.T) {
			got, err := resolveAdvertise(c.advertise, ":7000", func() ([]machineAddr, error) { return parseMachine(c.machine), nil })
			checkChoice(t, got, err, c.want, c.refusal)
		})
	}
}

// Whatever Advertise says, it stays as it is, or becomes one of the machine's addresses.
func FuzzResolveAdvertise(f *testing.F) {
	for _, seed := range []string{"10.0.9.0/24", "[fdaa::/16]:8900", "web-0:8900", "[::]/0"} {
		f.Add(seed, ":8900")
	}
	machine := parseMachine(swarm + " " + fly)
	f.Fuzz(func(t *testing.T, advertise, listen string) {
		got, err := resolveAdvertise(advertise, listen, func() ([]machineAddr, error) { return machine, nil })
		host, _, _ := net.SplitHostPort(got)
		own := selectAddrs(machine, func(a machineAddr) bool { return a.Addr().String() == host })
		if got != advertise && (err != nil || len(own) != 1) {
			t.Errorf("%q became %q, with %v", advertise, got, err)
		}
	})
}
