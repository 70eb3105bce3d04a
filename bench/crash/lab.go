//go:build linux

package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/internal/transport/lifeline"
)

const (
	waitTimeout = time.Minute // bounds each wait for something that must happen
	skipped     = "not run: " // begins the output of a case that this machine cannot run
	probeCase   = "probe"     // the case that only tests whether a lab works on this machine
	port        = "8900"
)

// machines are the namespaces behind the router. The first three run the members.
var machines = []string{"a", "b", "c", "x", "y"}

// lab is the router of one case, and the parent of its workers. A failure ends the process, and
// with it everything in its namespaces.
type lab struct {
	dir        string
	peers      map[string]string // the address at which each member is dialled
	board      *board
	leaders    chan leader // receives a value each time that a worker begins to lead
	twoLeaders atomic.Bool // a worker believed to lead after its successor had begun

	sandboxNetwork string // see chooseSandboxNetwork
}

type leader struct {
	process *process
	since   time.Time
}

func fail(format string, args ...any) {
	fmt.Printf(format+"\n", args...)
	os.Exit(1)
}

// skip ends a case that this machine cannot run.
func skip(format string, args ...any) {
	fmt.Printf(skipped+format+"\n", args...)
	os.Exit(0)
}

func check(err error) {
	if err != nil {
		fail("%v", err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// runShell runs shell commands, and stops at the first that fails.
func runShell(format string, args ...any) error {
	line := fmt.Sprintf(format, args...)
	if out, err := exec.Command("sh", "-ec", line).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", line, err, out)
	}
	return nil
}

func mustRunShell(format string, args ...any) { check(runShell(format, args...)) }

// await polls until done returns true, and fails if that takes longer than waitTimeout.
func await(what string, done func() bool) {
	for end := time.Now().Add(waitTimeout); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			fail("waited in vain for %s", what)
		}
	}
}

// subnet is the first three numbers of a machine's network. The router has .1 there, and the
// machine .2.
func subnet(machine string) string { return fmt.Sprintf("10.77.%d", machine[0]) }

func runLab(name string) {
	if os.Getpid() != 1 {
		fail("-lab is for the program itself")
	}
	l := &lab{dir: must(os.Getwd()), peers: make(map[string]string), leaders: make(chan leader, 1024)}
	l.board = openBoard(filepath.Join(l.dir, "board"))
	check(syscall.Mount("proc", "/proc", "proc", 0, ""))
	check(syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""))
	check(os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0))
	mustRunShell("ip link set lo up")
	for _, m := range machines {
		mustRunShell(`ip netns add %[1]s
			ip link add to-%[1]s type veth peer name eth0 netns %[1]s
			ip addr add %[2]s.1/24 dev to-%[1]s
			ip link set to-%[1]s up
			printf '%%s\n' 'link set lo up' 'addr add %[2]s.2/24 dev eth0' 'link set eth0 up' \
				'route add default via %[2]s.1' | ip -n %[1]s -batch -`,
			m, subnet(m))
	}
	for _, m := range machines[:3] {
		l.peers[m] = subnet(m) + ".2:" + port
	}
	if name == probeCase {
		l.probe()
	}
	for _, t := range trials() {
		if t.name == name {
			fmt.Println(t.run(l))
		}
	}
	if l.twoLeaders.Load() {
		fail("TWO LEADERS")
	}
}

// probe fails unless workers can start on the lab's machines, and the kernel supports lifelines.
func (l *lab) probe() {
	mustRunShell("ip netns exec a test -x %q -a -d %q", must(os.Executable()), l.dir)
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	socket := must(lifeline.KernelSocket(must(net.Dial("tcp", listener.Addr().String()))))
	check(socket.Sign([]byte("probe")))
	check(socket.Pin())
}

// process is a worker, as the lab sees it.
type process struct {
	settings
	cmd     *exec.Cmd
	in      io.Writer
	answers chan report
	ended   chan struct{} // closed when the process has ended
}

// start starts a worker on the machine s.Machine.
func (l *lab) start(s settings) *process {
	s.Peers, s.Lab = l.peers, l.dir
	args := []string{must(os.Executable()), "-worker", string(must(json.Marshal(s)))}
	cmd := exec.Command("ip", append([]string{"netns", "exec", s.Machine}, args...)...)
	if s.Sandboxed {
		cmd = l.sandboxCommand(s.Machine, args)
	}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	p := &process{
		settings: s,
		cmd:      cmd,
		in:       must(cmd.StdinPipe()),
		answers:  make(chan report, 1),
		ended:    make(chan struct{}),
	}
	out := bufio.NewScanner(must(cmd.StdoutPipe()))
	check(cmd.Start())
	go func() {
		defer close(p.ended)
		for out.Scan() {
			var r report
			if err := json.Unmarshal(out.Bytes(), &r); err != nil {
				fail("the worker on %s says: %s", s.Machine, out.Text())
			}
			switch {
			case r.Two:
				l.twoLeaders.Store(true)
			case r.Leads != 0:
				l.leaders <- leader{p, time.Unix(0, r.Leads)}
			default:
				p.answers <- r
			}
		}
		_ = cmd.Wait()
		if text := stderr.String(); cmd.ProcessState.Exited() && !strings.Contains(text, panicText) {
			fail("the worker on %s has ended by itself: %s", s.Machine, text)
		}
	}()
	return p
}

func (p *process) sendOrder(order string) { must(fmt.Fprintln(p.in, order)) }

func (p *process) query(order string) report {
	p.sendOrder(order)
	select {
	case r := <-p.answers:
		return r
	case <-time.After(waitTimeout):
		fail("the worker on %s does not answer %q", p.Machine, order)
		return report{}
	}
}

// signal sends a signal to a worker. If the worker has ended already, the failure says how.
func (p *process) signal(s syscall.Signal) {
	err := p.cmd.Process.Signal(s)
	if errors.Is(err, os.ErrProcessDone) {
		<-p.ended
		fail("the worker on %s has ended too early: %v", p.Machine, p.cmd.ProcessState)
	}
	check(err)
}

// awaitLifelines waits until a worker has both of its lifelines.
func (p *process) awaitLifelines() {
	await("the lifelines of "+p.Machine, func() bool { return len(p.query(orderStatus).Crash.Lifelines) == 2 })
}

// nextLeader waits for the next worker that begins to lead.
func (l *lab) nextLeader() leader {
	select {
	case next := <-l.leaders:
		return next
	case <-time.After(waitTimeout):
		fail("nobody leads")
		return leader{}
	}
}

// awaitProvedCrash waits until a member has seen more sessions end as crashed than before. This
// distinguishes a proof from a lease that ran out, even if the machine is slow.
func (p *process) awaitProvedCrash(before int) {
	await("the proof of the crash", func() bool { return p.query(orderStatus).Crashed > before })
}

// startMembers starts the cell. Its members do not campaign yet.
func (l *lab) startMembers() []*process {
	var members []*process
	for _, m := range machines[:3] {
		members = append(members, l.start(settings{Machine: m}))
	}
	return members
}
