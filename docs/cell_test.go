package docs

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/config/credential"
)

const (
	cellName = "orders"
	timeout  = 2 * time.Minute // generous: the steps take seconds on an idle machine

	// heartbeat is long to avoid Raft elections on a busy machine, because each election restarts
	// all leases.
	heartbeat = 500 * time.Millisecond
)

// cell is the cell that the documentation describes, run as real processes. web-0, web-1 and web-2
// bootstrap it, and web-3 may join.
type cell struct {
	bin    string // directory that contains the chubby command
	home   string // directory for the nodes' data, logs and secret
	desk   string // working directory of the documented commands
	secret string
	ports  []int
	nodes  map[string]*exec.Cmd
}

func newCell(t *testing.T) *cell {
	t.Helper()
	c := &cell{bin: t.TempDir(), home: t.TempDir(), desk: t.TempDir(), nodes: make(map[string]*exec.Cmd)}
	c.secret = filepath.Join(c.home, "secret")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(self, filepath.Join(c.bin, "chubby")); err != nil {
		t.Fatal(err)
	}
	for range 4 {
		c.ports = append(c.ports, reservePort(t))
	}
	t.Cleanup(func() {
		for id := range c.nodes {
			c.end(t, id, os.Kill)
		}
	})
	if out, code := c.sh(t, `chubby secret > "$CHUBBY_SECRET_FILE"`); code != 0 {
		t.Fatal(out)
	}
	return c
}

// reservePort finds a free port outside the ephemeral range, so that the port is still free when a
// node restarts. Another test could choose the port while the node is down, so the test reserves it
// by holding the UDP port with the same number, as celltest does.
func reservePort(t *testing.T) int {
	t.Helper()
	for range 1000 {
		port := 10_000 + rand.IntN(20_000)
		addr := fmt.Sprint("127.0.0.1:", port)
		reservation, err := net.ListenPacket("udp", addr)
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })
		if l, err := net.Listen("tcp", addr); err == nil {
			l.Close()
			return port
		}
	}
	t.Fatal("no port is free")
	return 0
}

func (c *cell) addr(i int) string       { return fmt.Sprintf("127.0.0.1:%d", c.ports[i]) }
func (c *cell) dir(id string) string    { return filepath.Join(c.home, id) }
func (c *cell) log(id string) string    { return c.dir(id) + ".log" }
func (c *cell) addrs() string           { return strings.Join([]string{c.addr(0), c.addr(1), c.addr(2)}, ",") }
func number(id string) (i int, ok bool) { i = int(id[len(id)-1] - '0'); return i, i >= 0 && i < 4 }

// start starts the given nodes. Their settings differ only in ID, address and directory.
func (c *cell) start(t *testing.T, ids ...string) {
	t.Helper()
	for _, id := range ids {
		i, ok := number(id)
		if !ok || c.nodes[id] != nil {
			t.Fatalf("%s is none of the test's nodes, or runs", id)
		}
		log, err := os.OpenFile(c.log(id), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command(filepath.Join(c.bin, "chubby"), "serve")
		cmd.Stdout, cmd.Stderr = log, log
		cmd.Env = environ(map[string]string{
			"CHUBBY_ID": id, "CHUBBY_CELL": cellName, "CHUBBY_LISTEN": c.addr(i), "CHUBBY_DIR": c.dir(id), "CHUBBY_SECRET_FILE": c.secret,
			"CHUBBY_HEARTBEAT_TIMEOUT": heartbeat.String(),
			"CHUBBY_PEERS":             fmt.Sprintf("web-0=%s,web-1=%s,web-2=%s", c.addr(0), c.addr(1), c.addr(2)),
		})
		if err := errors.Join(cmd.Start(), log.Close()); err != nil {
			t.Fatal(err)
		}
		c.nodes[id] = cmd
	}
}

// end sends a signal to a node's process, and waits until the process exits.
func (c *cell) end(t *testing.T, id string, signal os.Signal) {
	t.Helper()
	cmd := c.nodes[id]
	if cmd == nil {
		return
	}
	delete(c.nodes, id)
	if err := cmd.Process.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
		t.Error(err)
	}
	late := time.AfterFunc(timeout, func() { _ = cmd.Process.Kill() })
	err := cmd.Wait()
	if !late.Stop() {
		t.Errorf("%s did not end after %v", id, signal)
	}
	if signal != os.Kill && err != nil {
		t.Errorf("%s: %v", id, err)
	}
}

// prepare performs one setup action from a page's "test:" comment, such as "kill web-2".
func (c *cell) prepare(t *testing.T, what string) {
	t.Helper()
	do, arg, _ := strings.Cut(what, " ")
	switch do {
	case "start":
		c.start(t, arg)
	case "stop":
		c.end(t, arg, syscall.SIGTERM)
	case "kill":
		c.end(t, arg, os.Kill)
	case "wipe":
		if err := os.RemoveAll(c.dir(arg)); err != nil {
			t.Fatal(err)
		}
	case "await":
		c.await(t, arg)
	case "hold":
		c.hold(t, arg)
	case "hang":
		c.hang(t, arg)
	case "elect":
		c.elect(t, arg)
	case "chubby":
		if out, code := c.sh(t, what); code != 0 {
			c.fatalf(t, "%s: %s", what, out)
		}
	default:
		t.Fatalf("a page wants %q, which this test cannot do", what)
	}
}

// await waits until the output of chubby status contains text.
func (c *cell) await(t *testing.T, text string) {
	t.Helper()
	for end := time.Now().Add(timeout); ; time.Sleep(50 * time.Millisecond) {
		out, _ := c.sh(t, "chubby status") // ignore the exit code, which is 1 until the cell is healthy
		if strings.Contains(out, text) {
			return
		}
		if time.Now().After(end) {
			c.fatalf(t, "no %q after %v:\n%s", text, timeout, out)
		}
	}
}

// hold locks a path in a session with a short lease, and never releases the lock.
func (c *cell) hold(t *testing.T, path string) {
	t.Helper()
	if _, err := c.dial(t, 5*heartbeat).Lock(t.Context(), path); err != nil {
		t.Fatal(err)
	}
}

// hang opens a named session with a short lease and an ephemeral key in /workers, and never closes it.
func (c *cell) hang(t *testing.T, name string) {
	t.Helper()
	s, err := c.dial(t, 5*heartbeat).NewSession(t.Context(), chubby.SessionOptions{Name: name})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Create(t.Context(), "/workers/"+name, nil, chubby.CreateOptions{Ephemeral: true}); err != nil {
		t.Fatal(err)
	}
}

// elect starts three candidates for the election at path. The first, web-0, becomes the leader.
func (c *cell) elect(t *testing.T, path string) {
	t.Helper()
	client := c.dial(t, time.Minute)
	var candidates sync.WaitGroup
	t.Cleanup(candidates.Wait)
	for i, name := range []string{"web-0", "web-1", "web-2"} {
		s, err := client.NewSession(t.Context(), chubby.SessionOptions{Name: name})
		if err != nil {
			t.Fatal(err)
		}
		candidates.Go(func() {
			_ = s.RunLeader(t.Context(), path, nil, func(ctx context.Context, _ *chubby.Leadership) error {
				<-ctx.Done()
				return nil
			}, chubby.Priority(0))
		})
		for end := time.Now().Add(timeout); ; time.Sleep(50 * time.Millisecond) {
			list, _, err := client.Candidates(t.Context(), path)
			if len(list) == i+1 {
				break
			}
			if time.Now().After(end) {
				c.fatalf(t, "the candidates are %v: %v", list, err)
			}
		}
	}
}

// dial returns a remote client that is closed when the test ends.
func (c *cell) dial(t *testing.T, lease time.Duration) *chubby.Client {
	t.Helper()
	secret, err := credential.Secret(c.secret)
	if err != nil {
		t.Fatal(err)
	}
	client, err := chubby.Dial(t.Context(), chubby.DialOptions{
		Addrs: strings.Split(c.addrs(), ","), Cell: cellName, Secret: secret, SessionLease: lease,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() }) // a documented command may have expired its session
	return client
}

// fatalf prints the end of each node's log, and then fails the test.
func (c *cell) fatalf(t *testing.T, format string, args ...any) {
	t.Helper()
	logs, err := filepath.Glob(filepath.Join(c.home, "*.log"))
	if err != nil {
		t.Error(err)
	}
	for _, file := range logs {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Error(err)
		}
		lines := strings.Split(string(b), "\n")
		t.Logf("%s:\n%s", filepath.Base(file), strings.Join(lines[max(0, len(lines)-40):], "\n"))
	}
	t.Fatalf(format, args...)
}
