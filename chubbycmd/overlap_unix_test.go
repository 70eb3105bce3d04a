//go:build unix

package chubbycmd

import (
	"bufio"
	"flag"
	"fmt"
	"io"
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
	"github.com/chubbygo/chubby/internal/test/slow"
)

var rounds = flag.Int("rounds", 1, "how often TestLockedProgramsNeverOverlap does each of five things to a holder")

// The "chubby lock" command never lets two programs run at once under the same lock, even if the
// lock holder is killed, frozen or disconnected.
func TestLockedProgramsNeverOverlap(t *testing.T) {
	// To repeat each fault many times, run:
	//
	//	go test -run TestLockedProgramsNeverOverlap ./chubbycmd -rounds 40 -timeout 30m
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("starts many processes")
	}
	t.Parallel() // the test mostly waits for leases to expire
	node, err := chubby.Open(chubby.Options{Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close() })
	if err := node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	addr := node.Status().Members[0].Addr
	// The subtests mostly wait, so run them all at once, however few processors there are.
	var wg sync.WaitGroup
	defer wg.Wait()
	for what, do := range map[string]func(h *holder, w writer) (undo func()){
		"cut off": func(h *holder, _ writer) func() { h.line.cut(); return h.line.heal },
		"killed":  func(h *holder, _ writer) func() { h.signal(syscall.SIGKILL); return func() {} },
		"stopped": func(h *holder, _ writer) func() {
			h.signal(syscall.SIGSTOP)
			return func() { h.signal(syscall.SIGCONT) }
		},
		"stopped with its program": func(h *holder, w writer) func() {
			h.signal(syscall.SIGSTOP)
			syscall.Kill(-w.pid, syscall.SIGSTOP)
			return func() { syscall.Kill(-w.pid, syscall.SIGCONT); h.signal(syscall.SIGCONT) }
		},
		"without its guard": func(_ *holder, w writer) func() { syscall.Kill(w.guard, syscall.SIGKILL); return func() {} },
	} {
		wg.Go(func() {
			t.Run(what, func(t *testing.T) {
				g := newGame(t, addr, "/"+strings.ReplaceAll(what, " ", "-"))
				for range *rounds {
					w := g.next(0)
					h := g.holderOf(w)
					// On a very busy machine, the holder may already have exited by itself.
					for ; h == nil; h = g.holderOf(w) {
						w = g.next(w.generation)
					}
					undo := do(h, w)
					g.next(w.generation)
					undo()
				}
			})
		})
	}
}

// writer identifies the program that wrote a line: its lock generation, its process ID, and the ID
// of its parent, the watchdog process (guard).
type writer struct{ generation, pid, guard int }

// game runs two competing lock holders and reads the lines that their programs write.
type game struct {
	t       *testing.T
	in      *bufio.Reader
	last    int // the newest generation that has written
	holders [2]*holder
}

// holder is a `chubby lock` process, which is restarted whenever it exits.
type holder struct {
	line *line
	said *os.File

	mu   sync.Mutex
	cmd  *exec.Cmd
	over bool
}

func (h *holder) signal(s syscall.Signal) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.cmd.Process.Signal(s)
}

func (h *holder) pid() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.cmd.Process.Pid
}

// begin starts the holder's process unless the test is over, and reports whether it did.
func (h *holder) begin(path string, out *os.File) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.over {
		return false
	}
	h.cmd = exec.Command(os.Args[0], "chubby", "lock", path, "--addrs", h.line.addr, "--lease", "3s", "--kill-after", "1s", "--timeout", "1m", "--", os.Args[0], "heartbeat")
	h.cmd.ExtraFiles = []*os.File{out}
	h.cmd.Stderr = h.said
	if err := h.cmd.Start(); err != nil {
		fmt.Fprintln(h.said, err)
		return false
	}
	return true
}

func newGame(t *testing.T, addr, path string) *game {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	g := &game{t: t, in: bufio.NewReader(r)}
	if err := r.SetReadDeadline(time.Now().Add(time.Duration(*rounds) * 5 * time.Minute)); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for i := range g.holders {
		said, err := os.Create(filepath.Join(t.TempDir(), "said"))
		if err != nil {
			t.Fatal(err)
		}
		h := &holder{line: newLine(t, addr), said: said}
		g.holders[i] = h
		if !h.begin(path, w) {
			t.Fatal("the command cannot be started")
		}
		wg.Go(func() {
			for again := true; again; again = h.begin(path, w) {
				h.cmd.Wait() // no mutex needed: only this goroutine changes cmd
			}
		})
	}
	t.Cleanup(func() {
		for _, h := range g.holders {
			h.mu.Lock()
			h.over = true
			h.cmd.Process.Kill()
			h.mu.Unlock()
		}
		wg.Wait()
		w.Close()
		for _, h := range g.holders {
			said, _ := os.ReadFile(h.said.Name())
			t.Logf("a holder said:\n%s", said)
		}
		// Check the remaining lines, until every program has exited and closed the pipe.
		for !t.Failed() && g.read(io.EOF) != (writer{}) {
		}
		r.Close()
	})
	return g
}

// next waits for a line from a lock generation newer than after.
func (g *game) next(after int) writer {
	for {
		if w := g.read(nil); w.generation > after {
			return w
		}
	}
}

// read reads one line, and fails the test if a former holder's program wrote it after a newer one
// had started. It returns a zero writer if reading fails with the error end.
func (g *game) read(end error) (w writer) {
	text, err := g.in.ReadString('\n')
	if err != nil && err == end {
		return writer{}
	}
	if err == nil {
		_, err = fmt.Sscan(text, &w.generation, &w.pid, &w.guard)
	}
	if err != nil {
		g.t.Fatalf("%q: %v", text, err)
	}
	if w.generation < g.last {
		g.t.Fatalf("the holder of generation %d writes after that of %d has begun", w.generation, g.last)
	}
	g.last = w.generation
	return w
}

// holderOf returns the holder that runs the program w, or nil if that holder has exited. The holder
// is the parent of the program's watchdog process (guard).
func (g *game) holderOf(w writer) *holder {
	for _, h := range g.holders {
		if parent(w.guard) == h.pid() {
			return h
		}
	}
	return nil
}

func parent(pid int) (parent int) {
	out, _ := exec.Command("ps", "-o", "ppid=", "-p", fmt.Sprint(pid)).Output()
	fmt.Sscan(string(out), &parent)
	return parent
}

// line is a TCP proxy to a cell that the test can cut. Data sent while it is cut arrives after
// heal.
type line struct {
	addr string
	sync.RWMutex
}

func (l *line) cut()  { l.Lock() }
func (l *line) heal() { l.Unlock() }

func newLine(t *testing.T, to string) *line {
	in, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := &line{addr: in.Addr().String()}
	var wg sync.WaitGroup
	t.Cleanup(func() { in.Close(); wg.Wait() })
	pass := func(from, to net.Conn) {
		defer from.Close()
		defer to.Close()
		b := make([]byte, 64<<10)
		for {
			n, err := from.Read(b)
			l.RLock()
			//lint:ignore SA2001 it waits while the line is cut
			l.RUnlock()
			if _, werr := to.Write(b[:n]); err != nil || werr != nil {
				return
			}
		}
	}
	wg.Go(func() {
		for {
			a, err := in.Accept()
			if err != nil {
				return
			}
			b, err := net.Dial("tcp", to)
			if err != nil {
				a.Close()
				continue
			}
			wg.Go(func() { pass(a, b) })
			wg.Go(func() { pass(b, a) })
		}
	})
	return l
}
