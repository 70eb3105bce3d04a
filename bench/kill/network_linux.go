package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// routerArgument, before the flags, makes this program a driver whose own network is new and empty. It becomes the router.
// All that is made there goes with the last process in it.
const routerArgument = "be-the-router"

// exitNotAllowed is that driver's status if the machine does not let it make networks.
const exitNotAllowed = 3

// errNotAllowed means that there are no network namespaces for this user, or no ip command.
var errNotAllowed = errors.New("no networks can be made here")

// runInNetwork carries out a run in a process that is a router.
func runInNetwork(ctx context.Context, args []string, out io.Writer) error {
	if _, err := exec.LookPath("ip"); err != nil {
		return fmt.Errorf("%w: %w", errNotAllowed, err)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, self, append([]string{routerArgument}, args...)...)
	// Killed with this process; see dieWithParent.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var said strings.Builder
	cmd.Stdout, cmd.Stderr = out, &said
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = stopTimeout + callGrace
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}},
		Pdeathsig:   syscall.SIGKILL,
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("%w: %w", errNotAllowed, err)
	}
	err = cmd.Wait()
	text := strings.TrimSpace(said.String())
	switch {
	case cmd.ProcessState.ExitCode() == exitNotAllowed:
		return fmt.Errorf("%w: %s", errNotAllowed, text)
	case err != nil:
		return fmt.Errorf("%w: %s", err, text)
	}
	return nil
}

// network is the nodes' cables, as seen from the router.
type network struct {
	places  map[string]*os.File // the namespace of each node
	addrs   map[string]string   // and its address there
	cables  map[string]string   // the router's end of its cable
	routers map[string]string   // and the router's address there
}

// newNetwork makes a namespace for each node and connects it. Its error is errNotAllowed.
func newNetwork(ids []string) (*network, error) {
	n := &network{places: make(map[string]*os.File), addrs: make(map[string]string), cables: make(map[string]string), routers: make(map[string]string)}
	err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)
	for i, id := range ids {
		if err != nil {
			break
		}
		n.addrs[id], n.cables[id], n.routers[id] = fmt.Sprintf("10.99.%d.2", i), fmt.Sprintf("node%d", i), fmt.Sprintf("10.99.%d.1", i)
		err = n.connect(id, n.routers[id])
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %w", errNotAllowed, err), n.close())
	}
	return n, nil
}

func (n *network) connect(id, router string) error {
	made := make(chan error)
	go func() {
		// A namespace belongs to a thread, and commands start in that of the thread that starts them. The thread ends with
		// this goroutine, which never unlocks it.
		runtime.LockOSThread()
		made <- func() error {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return err
			}
			f, err := os.Open("/proc/thread-self/ns/net")
			if err != nil {
				return err
			}
			n.places[id] = f
			return ip("link set lo up",
				fmt.Sprintf("link add cable type veth peer name %s netns %d", n.cables[id], os.Getpid()),
				fmt.Sprintf("addr add %s/24 dev cable", n.addrs[id]),
				"link set cable up",
				"route add default via "+router)
		}()
	}()
	if err := <-made; err != nil {
		return err
	}
	return ip(fmt.Sprintf("addr add %s/24 dev %s", router, n.cables[id]), fmt.Sprintf("link set %s up", n.cables[id]))
}

// enter moves the calling goroutine's thread into a node's namespace. The goroutine must have locked it, and must not
// unlock it.
func (n *network) enter(id string) error {
	return unix.Setns(int(n.places[id].Fd()), unix.CLONE_NEWNET)
}

// drop has the router drop what is sent in the given directions, until pass.
func (n *network) drop(ways []way) error { return ip(n.rules("add", ways)...) }

func (n *network) pass(ways []way) error { return ip(n.rules("del", ways)...) }

func (n *network) rules(verb string, ways []way) []string {
	var rules []string
	for _, w := range ways {
		rules = append(rules, fmt.Sprintf("rule %s iif %s to %s blackhole", verb, n.cables[w.from], n.addrs[w.to]))
	}
	return rules
}

// close lets the namespaces go.
func (n *network) close() error {
	var errs []error
	for _, f := range n.places {
		errs = append(errs, f.Close())
	}
	return errors.Join(errs...)
}

// ip carries out commands of iproute2.
func ip(commands ...string) error {
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}
