// Package addresses tests which address a replica advertises, on real interfaces in network namespaces.
package addresses

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbycmd"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/shellenv"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// machineVariable tells a copy of this program that it runs on a new machine, and lists its interfaces.
const machineVariable = "ADDRESSES_TEST_MACHINE"

// An interface whose name begins with "down" stays down.
const (
	laptop  = "wlan0=192.168.1.20/24 wlan0=2001:db8::20/64 docker0=172.17.0.1/16 down0=10.1.1.1/24"
	fargate = "eth0=169.254.172.2/22 eth1=10.0.1.5/24"
	fly     = "eth0=172.19.4.2/29 eth0=172.19.4.3/29 eth0=2001:db8::2/127 eth0=fdaa:0:1:a7b::2/112"
	swarm   = "eth0=10.0.0.7/24 eth1=10.0.9.4/24 eth2=172.18.0.3/16"
)

var secret = "CHUBBY_SECRET=" + strings.Repeat("0123456789abcdef", 4)

func TestMain(m *testing.M) {
	machine, isChild := os.LookupEnv(machineVariable)
	if !isChild {
		shellenv.Hide()
		m.Run()
		return
	}
	err := addInterfaces(machine)
	switch {
	case err == nil && len(os.Args) > 1:
		os.Exit(chubbycmd.Main(os.Args[1:], nil, os.Stdout, os.Stdout))
	case err == nil:
		err = printAddress()
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

func addInterfaces(machine string) error {
	script := []string{"link set lo up"}
	for field := range strings.FieldsSeq(machine) {
		device, addr, _ := strings.Cut(field, "=")
		if add := "link add " + device + " type bridge"; device != "lo" && !slices.Contains(script, add) {
			script = append(script, add)
		}
		if !strings.HasPrefix(device, "down") {
			script = append(script, "link set "+device+" up")
		}
		if strings.Contains(addr, ":") {
			addr += " nodad" // so that it works at once
		}
		script = append(script, "addr add "+addr+" dev "+device)
	}
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin, cmd.Stderr = strings.NewReader(strings.Join(script, "\n")), os.Stdout
	return cmd.Run()
}

// printAddress starts a replica with a mirror. It prints the replica's address in the cell, once a
// remote client that knows only the mirror has reached it there.
func printAddress() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	o, err := chubby.LoadEnv()
	if err != nil {
		return err
	}
	o.Mirror = new(memmirror.Store)
	n, err := chubby.Open(o)
	if err != nil {
		return fmt.Errorf("refused: %w", err)
	}
	defer n.Close()
	if err := n.WaitReady(ctx); err != nil {
		return err
	}
	addr := n.Status().Members[0].Addr
	for slices.Contains(o.Join, addr) && ctx.Err() == nil { // A cell begins with the addresses in Join.
		time.Sleep(10 * time.Millisecond)
		addr = n.Status().Members[0].Addr
	}
	if o.Secret == nil {
		if err := checkListeners(); err != nil {
			return err
		}
	}
	d := chubby.DialOptions{Mirror: o.Mirror, Secret: o.Secret}
	if len(o.Join) > 0 {
		d.Addrs, d.Mirror = []string{addr}, nil
	}
	c, err := chubby.Dial(ctx, d)
	if err != nil {
		return err
	}
	fmt.Printf("reached at %s\n", addr)
	return c.Close()
}

// checkListeners fails unless the only socket that listens on this machine is at 127.0.0.1.
func checkListeners() error {
	out, err := exec.Command("ss", "--listening", "--tcp", "--udp", "--numeric", "--no-header").Output()
	if err != nil || strings.Count(string(out), "\n") != 1 || !strings.Contains(string(out), " 127.0.0.1:") {
		return fmt.Errorf("the listeners are %q: %v", out, err)
	}
	return nil
}

// runOn runs this program in a new network namespace, which has no link to any other.
func runOn(t *testing.T, machine string, env []string, args ...string) (output string, _ error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, self, args...)
	cmd.Env = append(env, machineVariable+"="+machine, "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin", "CHUBBY_LOG_LEVEL=warn")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// A replica is reachable at the address that it chooses on each platform, or refuses to start.
func TestReplicaChoosesAddress(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("it starts many processes")
	}
	if out, err := runOn(t, fly, nil, "version"); err != nil {
		t.Skipf("it needs root, IPv6 and iproute2: %v %s", err, out)
	}
	const join = "CHUBBY_LISTEN=:8900 CHUBBY_JOIN=10.0.0.7:8900 CHUBBY_EXPECT=1 "
	var wg sync.WaitGroup // Each first start waits for seconds, so all run at once.
	for _, c := range []struct{ name, machine, env, args, want string }{
		{name: "a laptop without a secret", machine: laptop, env: "CHUBBY_SECRET= CHUBBY_LISTEN=127.0.0.1:0", want: "reached at 127.0.0.1:"},
		{name: "a laptop", machine: laptop, want: "reached at 192.168.1.20:8900\n"},
		{name: "no network", want: "reached at 127.0.0.1:8900\n"},
		{name: "Fargate", machine: fargate, want: "reached at 10.0.1.5:8900\n"},
		{name: "an address on loopback", machine: fargate + " lo=10.9.9.9/32", want: "reached at 10.0.1.5:8900\n"},
		{name: "Fly", machine: fly, want: "reached at [fdaa:0:1:a7b::2]:8900\n"},
		{
			name: "Swarm", machine: swarm,
			want: "which has 10.0.0.7/24 on eth0, 10.0.9.4/24 on eth1, 172.18.0.3/16 on eth2; set Advertise",
		},
		{name: "a host in Listen", machine: swarm, env: "CHUBBY_LISTEN=10.0.9.4:7000", want: "reached at 10.0.9.4:7000\n"},
		{
			name: "only a port in Advertise", machine: swarm, env: "CHUBBY_LISTEN=10.0.9.4:7000 CHUBBY_ADVERTISE=:7000",
			want: "reached at 10.0.9.4:7000\n",
		},
		{name: "a network", machine: swarm, env: "CHUBBY_ADVERTISE=10.0.9.0/24", want: "reached at 10.0.9.4:8900\n"},
		{
			name: "a network and another Listen", machine: swarm, env: "CHUBBY_ADVERTISE=10.0.9.0/24 CHUBBY_LISTEN=:7000",
			want: "reached at 10.0.9.4:7000\n",
		},
		{name: "a network and a free port", machine: swarm, env: "CHUBBY_ADVERTISE=10.0.9.0/24 CHUBBY_LISTEN=:0", want: "reached at 10.0.9.4:"},
		{name: "a network with Join", machine: swarm, env: join + "CHUBBY_ADVERTISE=10.0.9.0/24:8900", want: "reached at 10.0.9.4:8900\n"},
		{name: "a network of IPv6", machine: fly, env: "CHUBBY_ADVERTISE=[2001:db8::/32]:8900", want: "reached at [2001:db8::2]:8900\n"},
		{name: "a network that is down", machine: laptop, env: "CHUBBY_ADVERTISE=10.1.1.0/24", want: "no address in that network"},
		{name: "a network with two addresses", machine: swarm, env: "CHUBBY_ADVERTISE=10.0.0.0/8", want: "several addresses"},
		{
			name: "a network without a secret", machine: swarm, env: "CHUBBY_ADVERTISE=10.0.9.0/24 CHUBBY_SECRET=",
			want: `Advertise "10.0.9.4:8900": ` + chubby.ErrInsecureListen.Error(),
		},
		{
			name: "the flag", machine: swarm, args: "serve --listen :8900 --expect 1 --advertise 10.0.0.0/8",
			want: "several addresses in that network: 10.0.0.7/24 on eth0, 10.0.9.4/24 on eth1;",
		},
	} {
		wg.Go(func() {
			t.Run(c.name, func(t *testing.T) {
				out, err := runOn(t, c.machine, strings.Fields(secret+" "+c.env), strings.Fields(c.args)...)
				if isRefusal := !strings.HasPrefix(c.want, "reached"); isRefusal != (err != nil) ||
					!strings.Contains(out, c.want) || strings.Contains(out, "an address cannot be reached") {
					t.Errorf("got %v and %q, want %q", err, out, c.want)
				}
			})
		})
	}
	wg.Wait()
}
