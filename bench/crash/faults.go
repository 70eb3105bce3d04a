//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
)

// A fault disturbs a lock holder without killing it.
type fault struct {
	name      string
	needs     string // the program that the fault needs, or ""
	sandboxed bool   // the holder runs in gVisor
	trouble   string // why the holder cannot have crash detection; "" if it can

	// prepare runs before any worker starts. It returns the function that injects the fault.
	prepare func(l *lab, m *netns.Machine) (inject func(holder *process) (undo func()))
}

const inBetween = "a proxy or NAT is in between"

var faults = []fault{
	{name: "frozen", prepare: freeze},
	{name: "cut-off", prepare: cutOff},
	{name: "forged", prepare: forgeSegments},
	{name: "proxy", trouble: inBetween, prepare: restartProxies},
	{name: "descriptor", prepare: closeDescriptors},
	{name: "nat", needs: "nft", trouble: inBetween, prepare: forgeBehindNAT},
	{name: "destroyed", needs: "ss", prepare: destroySockets},
	{name: "gvisor", needs: "runsc", sandboxed: true, trouble: "the kernel does not sign", prepare: restartProxies},
}

// injectFault applies a fault to the elected process, and fails if the cell takes that process for
// dead.
func injectFault(l *lab, f fault, dialled bool) string {
	if _, err := exec.LookPath(f.needs); f.needs != "" && err != nil {
		skip("the program %s is missing", f.needs)
	}
	if f.sandboxed {
		if err := l.chooseSandboxNetwork(); err != nil {
			skip("%v", err)
		}
	}
	own := settings{Machine: "a", Client: dialled, Sandboxed: f.sandboxed}
	if dialled {
		own.Machine = "x"
	}
	inject := f.prepare(l, l.machines[own.Machine])
	holder := l.start(own)
	if dialled {
		l.start(settings{Machine: "a"})
	}
	standby, third := l.start(settings{Machine: "b"}), l.start(settings{Machine: "c"})
	holder.sendOrder(orderCampaign)
	l.nextLeader()
	standby.sendOrder(orderCampaign)
	await("the standby", func() bool { return standby.query(orderStatus).Waiters == 1 })
	if f.trouble == "" {
		holder.awaitLifelines()
	} else {
		// If the holder wrongly reports crash detection, continue, so that the fault shows the
		// harm.
		await("the holder to say: "+f.trouble, func() bool {
			s := holder.query(orderStatus).Crash
			return s.Covered || strings.Contains(s.Trouble, f.trouble)
		})
	}

	watch := 16 * time.Second // longer than the lease
	if *short {
		watch = 3 * time.Second
	}
	injected := time.Now()
	undo := inject(holder)
	text := fmt.Sprintf("the holder still leads after %v", watch)
	kept := true
	select {
	case next := <-l.leaders:
		took := next.since.Sub(injected).Round(time.Millisecond)
		if took < provedWithin {
			fail("A LIVING HOLDER WAS TAKEN FOR DEAD: the next one led after %v", took)
		}
		text, kept = fmt.Sprintf("the lease decided, after %v", took), false
	case <-time.After(watch):
	}
	undo()
	if standby.query(orderStatus).Crashed+third.query(orderStatus).Crashed > 0 {
		fail("A LIVING HOLDER WAS TAKEN FOR DEAD: a session has ended as crashed")
	}
	if f.trouble != "" {
		s := holder.query(orderStatus).Crash
		if s.Covered {
			fail("the holder says that it is covered")
		}
		if f.sandboxed {
			text += ", with runsc --network=" + l.sandboxNetwork
		}
		return text + "; not covered: " + f.trouble
	}
	holder.awaitLifelines()
	if !kept {
		return text
	}
	// Check that the fault has not turned crash detection off: a real crash must still be detected.
	killed := time.Now()
	holder.signal(syscall.SIGKILL)
	took := l.nextLeader().since.Sub(killed).Round(time.Millisecond)
	standby.awaitProvedCrash(0)
	if took > provedWithin && !*short {
		fail("%s, but its death afterwards took %v to tell", text, took)
	}
	return fmt.Sprintf("%s; killed, it is replaced in %v", text, took)
}

func undoNothing() {}

func freeze(*lab, *netns.Machine) func(*process) func() {
	return func(holder *process) func() {
		holder.signal(syscall.SIGSTOP)
		return func() { holder.signal(syscall.SIGCONT) }
	}
}

func cutOff(_ *lab, m *netns.Machine) func(*process) func() {
	return func(*process) func() {
		check(netns.IP("link set " + m.Link + " down"))
		return func() { check(netns.IP("link set " + m.Link + " up")) }
	}
}

func closeDescriptors(*lab, *netns.Machine) func(*process) func() {
	return func(holder *process) func() {
		if closed := holder.query(orderClose).Closed; closed != 2 {
			fail("the holder has closed %d descriptors of lifelines, not 2", closed)
		}
		return undoNothing
	}
}

// destroySockets makes the kernel of the holder's machine abort the holder's connections.
func destroySockets(_ *lab, m *netns.Machine) func(*process) func() {
	return func(*process) func() {
		if _, err := child.Output(exec.Command("ss", "-K", "-t", "dport", "=", port), m.Enter); err != nil {
			skip("%v", err)
		}
		return undoNothing
	}
}

func forgeSegments(l *lab, m *netns.Machine) func(*process) func() {
	f := startForger(m.Link)
	return func(*process) func() {
		before := l.countDroppedUnsigned()
		await("the members' kernels to drop the forgeries", func() bool {
			return f.forge(m.Addr) > 0 && l.countDroppedUnsigned() > before
		})
		return undoNothing
	}
}

// forgeBehindNAT simulates a NAT that drops its connections, and sends FINs and resets that appear
// to come from the holder.
func forgeBehindNAT(l *lab, m *netns.Machine) func(*process) func() {
	rules := `add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }
		add rule ip nat out ip saddr ` + m.Addr + " masquerade"
	if _, err := child.Output(exec.Command("nft", rules), nil); err != nil {
		skip("%v", err)
	}
	f := startForger(l.machines["b"].Link)
	return func(*process) func() {
		f.forge(l.machines["b"].Gateway)
		return undoNothing
	}
}

// restartProxies puts a proxy on the router in front of each member. A restart closes all its
// connections.
func restartProxies(l *lab, _ *netns.Machine) func(*process) func() {
	var mu sync.Mutex
	var conns []net.Conn
	pass := func(front net.Conn, to string) {
		defer front.Close()
		back, err := net.Dial("tcp", to)
		if err != nil {
			return
		}
		mu.Lock()
		conns = append(conns, front, back)
		mu.Unlock()
		go func() {
			defer back.Close()
			_, _ = io.Copy(back, front)
		}()
		_, _ = io.Copy(front, back)
	}
	for member, addr := range l.peers {
		l.peers[member] = l.machines[member].Gateway + ":" + port
		listener := must(net.Listen("tcp", l.peers[member]))
		go func() {
			for {
				go pass(must(listener.Accept()), addr)
			}
		}()
	}
	return func(*process) func() {
		mu.Lock()
		defer mu.Unlock()
		for _, c := range conns {
			_ = c.Close()
		}
		return undoNothing
	}
}

// chooseSandboxNetwork prefers gVisor's own network stack. Older versions refuse it on new kernels;
// then the sandbox uses the stack of its machine, and gVisor still handles the socket options.
func (l *lab) chooseSandboxNetwork() (err error) {
	for _, network := range []string{"sandbox", "host"} {
		l.sandboxNetwork = network
		var out strings.Builder
		// Test with this program, because gVisor may be able to run a small program but not this
		// one.
		cmd := l.sandboxCommand("y", []string{must(os.Executable()), "-h"})
		cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &out, time.Second
		var p *child.Process
		if p, err = child.Start(cmd, child.Options{}); err == nil {
			err = p.WaitOrKill(waitTimeout)
		}
		if err == nil {
			return nil
		}
		err = fmt.Errorf("gVisor does not start here: %w: %s", err, out.String())
	}
	return err
}

// sandboxCommand returns the command that runs args in gVisor, on a machine.
func (l *lab) sandboxCommand(machine string, args []string) *exec.Cmd {
	type object = map[string]any
	bundle := filepath.Join(l.dir, "bundle-"+machine)
	check(os.MkdirAll(bundle, 0o700))
	spec := object{
		"ociVersion": "1.0.0",
		"root":       object{"path": "/", "readonly": true},
		"mounts":     []object{{"type": "bind", "source": l.dir, "destination": l.dir, "options": []string{"rw"}}},
		"process":    object{"args": args, "cwd": "/"},
		"linux":      object{"namespaces": []object{{"type": "network", "path": l.machines[machine].Path()}}},
	}
	check(os.WriteFile(filepath.Join(bundle, "config.json"), must(json.Marshal(spec)), 0o600))
	return exec.Command("runsc", "--root=/run/runsc", "--ignore-cgroups", "--network="+l.sandboxNetwork,
		"run", "--bundle", bundle, machine)
}
