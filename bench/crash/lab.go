//go:build linux

package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	patience = time.Minute // for whatever must come
	skipped  = "not run: "
	port     = "8900"
)

// machines are the namespaces behind the router. The first three run the members.
var machines = []string{"a", "b", "c", "x", "y"}

// lab is the router of one case, and the parent of its workers. A failure ends the process, and with
// it everything in its namespaces.
type lab struct {
	dir     string
	peers   map[string]string // where the members are dialled
	board   *board
	leaders chan leader // each time that a worker begins to lead
	two     atomic.Bool // a worker believed to lead after its successor had begun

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

func check(err error) {
	if err != nil {
		fail("%v", err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func sh(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	if out, err := exec.Command("sh", "-ec", line).CombinedOutput(); err != nil {
		fail("%s: %v: %s", line, err, out)
	}
}

// await returns when done does, and fails if that takes longer than patience.
func await(what string, done func() bool) {
	for end := time.Now().Add(patience); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			fail("waited in vain for %s", what)
		}
	}
}

// subnet is the first three numbers of a machine's network. The router has .1 there, and the machine .2.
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
	sh("ip link set lo up")
	for _, m := range machines {
		sh(`ip netns add %[1]s
			ip link add to-%[1]s type veth peer name eth0 netns %[1]s
			ip addr add %[2]s.1/24 dev to-%[1]s
			ip link set to-%[1]s up
			printf 'link set lo up\naddr add %[2]s.2/24 dev eth0\nlink set eth0 up\nroute add default via %[2]s.1\n' | ip -n %[1]s -batch -`,
			m, subnet(m))
	}
	for _, m := range machines[:3] {
		l.peers[m] = subnet(m) + ".2:" + port
	}
	for _, t := range trials() {
		if t.name == name {
			fmt.Println(t.run(l))
		}
	}
	if l.two.Load() {
		fail("TWO LEADERS")
	}
}

// process is a worker, as the lab sees it.
type process struct {
	settings
	cmd     *exec.Cmd
	in      io.Writer
	answers chan report
	ended   chan struct{} // closed when the process has ended
}

// start starts a worker on the machine that it is named after.
func (l *lab) start(s settings) *process {
	s.Peers, s.Lab = l.peers, l.dir
	args := []string{must(os.Executable()), "-worker", string(must(json.Marshal(s)))}
	cmd := exec.Command("ip", append([]string{"netns", "exec", s.Machine}, args...)...)
	if s.Sandboxed {
		cmd = l.sandbox(s.Machine, args)
	}
	var complaints strings.Builder
	cmd.Stderr = &complaints
	p := &process{settings: s, cmd: cmd, in: must(cmd.StdinPipe()), answers: make(chan report, 1), ended: make(chan struct{})}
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
				l.two.Store(true)
			case r.Leads != 0:
				l.leaders <- leader{p, time.Unix(0, r.Leads)}
			default:
				p.answers <- r
			}
		}
		_ = cmd.Wait()
		if text := complaints.String(); cmd.ProcessState.Exited() && !strings.Contains(text, panicText) {
			fail("the worker on %s has ended by itself: %s", s.Machine, text)
		}
	}()
	return p
}

func (p *process) tell(order string) { must(fmt.Fprintln(p.in, order)) }

func (p *process) ask(order string) report {
	p.tell(order)
	select {
	case r := <-p.answers:
		return r
	case <-time.After(patience):
		fail("the worker on %s does not answer %q", p.Machine, order)
		return report{}
	}
}

// awaitLifelines waits until a worker has both of its lifelines.
func (p *process) awaitLifelines() {
	await("the lifelines of "+p.Machine, func() bool { return len(p.ask(orderStatus).Crash.Lifelines) == 2 })
}

// nextLeader waits for the next worker that begins to lead.
func (l *lab) nextLeader() leader {
	select {
	case next := <-l.leaders:
		return next
	case <-time.After(patience):
		fail("nobody leads")
		return leader{}
	}
}

// startMembers starts the cell. Its members do not campaign yet.
func (l *lab) startMembers() []*process {
	var members []*process
	for _, m := range machines[:3] {
		members = append(members, l.start(settings{Machine: m}))
	}
	return members
}
