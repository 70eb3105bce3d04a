package chubbycmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// ward is a cell of chubby processes that share one configuration, with a shell to run the commands
// that they suggest.
type ward struct {
	t     *testing.T
	dir   string   // holds the data directories, logs and the chubby binary
	env   []string // the environment of the shell and the nodes
	addrs map[string]string
	nodes map[string]*exec.Cmd
}

func newWard(t *testing.T, ids ...string) *ward {
	t.Helper()
	if testing.Short() || runtime.GOOS == "windows" {
		t.Skip("it starts processes, and types commands into a shell")
	}
	t.Parallel() // the test mostly waits for the nodes
	w := &ward{t: t, dir: t.TempDir(), addrs: make(map[string]string), nodes: make(map[string]*exec.Cmd)}
	// Under the name "chubby", the test binary acts as the command: see TestMain.
	self, err := os.Executable()
	if err := errors.Join(err, os.Mkdir(filepath.Join(w.dir, "bin"), 0o700), os.Symlink(self, filepath.Join(w.dir, "bin", "chubby"))); err != nil {
		t.Fatal(err)
	}
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "CHUBBY_") && !strings.HasPrefix(v, "PATH=") && !strings.HasPrefix(v, "HOME=") {
			w.env = append(w.env, v)
		}
	}
	var peers, addrs []string
	for _, id := range ids {
		w.addrs[id] = freeAddr(t)
		peers, addrs = append(peers, id+"="+w.addrs[id]), append(addrs, w.addrs[id])
	}
	w.env = append(w.env, "HOME="+w.dir, "PATH="+filepath.Join(w.dir, "bin")+string(os.PathListSeparator)+os.Getenv("PATH"),
		"CHUBBY_CELL=orders", "CHUBBY_PEERS="+strings.Join(peers, ","), "CHUBBY_ADDRS="+strings.Join(addrs, ","))
	t.Cleanup(func() {
		for id := range w.nodes {
			w.end(id, os.Kill)
		}
	})
	return w
}

func (w *ward) home(id string) string { return filepath.Join(w.dir, id) }

func (w *ward) start(ids ...string) {
	w.t.Helper()
	for _, id := range ids {
		cmd := exec.Command(filepath.Join(w.dir, "bin", "chubby"), "serve", "--id", id, "--listen", w.addrs[id], "--dir", w.home(id))
		cmd.Env = w.env
		log, err := os.OpenFile(w.home(id)+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			w.t.Fatal(err)
		}
		cmd.Stdout, cmd.Stderr = log, log
		if err := errors.Join(cmd.Start(), log.Close()); err != nil {
			w.t.Fatal(err)
		}
		w.nodes[id] = cmd
	}
}

// end sends a signal to a node's process and waits for it to exit.
func (w *ward) end(id string, how os.Signal) {
	w.t.Helper()
	cmd := w.nodes[id]
	delete(w.nodes, id)
	if err := cmd.Process.Signal(how); err != nil {
		w.t.Errorf("%s ended before: %v", id, err)
	}
	_ = cmd.Wait() // an error is expected after a signal
}

// lose kills the given nodes and deletes their data directories.
func (w *ward) lose(ids ...string) {
	w.t.Helper()
	for _, id := range ids {
		w.end(id, os.Kill)
		if err := os.RemoveAll(w.home(id)); err != nil {
			w.t.Fatal(err)
		}
	}
}

// types runs a command line in a shell, as an operator would, and returns the combined output.
func (w *ward) types(line string) (string, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.Env, cmd.Dir = w.env, w.dir
	out, err := cmd.CombinedOutput()
	w.t.Logf("$ %s\n%s", line, out)
	return string(out), err
}

// must is like types, but fails the test if the command fails.
func (w *ward) must(line string) string {
	w.t.Helper()
	out, err := w.types(line)
	if err != nil {
		w.fail(fmt.Sprintf("%s: %v", line, err))
	}
	return out
}

// sees polls chubby status until its output contains all parts, and returns that output.
func (w *ward) sees(parts ...string) string {
	w.t.Helper()
	var out []byte
	for start := time.Now(); time.Since(start) < 2*time.Minute; time.Sleep(100 * time.Millisecond) {
		cmd := exec.Command("sh", "-c", "chubby status")
		cmd.Env = w.env
		out, _ = cmd.Output() // status exits with an error while the cell is unhealthy
		all := true
		for _, p := range parts {
			all = all && bytes.Contains(out, []byte(p))
		}
		if all {
			w.t.Logf("$ chubby status\n%s", out)
			return string(out)
		}
	}
	w.fail(fmt.Sprintf("the page does not come to have %q:\n%s", parts, out))
	return ""
}

// fail prints the end of each node's log and stops the test.
func (w *ward) fail(why string) {
	w.t.Helper()
	logs, _ := filepath.Glob(filepath.Join(w.dir, "*.log"))
	for _, name := range logs {
		b, _ := os.ReadFile(name)
		w.t.Logf("%s:\n%s", filepath.Base(name), b[max(0, len(b)-3000):])
	}
	w.t.Fatal(why)
}

// commandsIn returns the commands that a text suggests, which are its indented lines.
func commandsIn(text string) (list []string) {
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "       ") {
			list = append(list, strings.TrimSpace(line))
		}
	}
	return list
}

// After a member restarts with an empty disk, an operator can replace it by running the command
// that chubby status suggests.
func TestSuggestedCommandsReplaceLostMember(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	w := newWard(t, "web-0", "web-1", "web-2")
	w.start("web-0", "web-1", "web-2")
	w.sees("3 of 3 voters answer, one may fail")
	w.must("chubby set /a b")
	w.lose("web-2")
	w.sees("DEGRADED", " start web-2 at "+w.addrs["web-2"]+"\n")
	w.start("web-2")
	page := w.sees("DEGRADED", " chubby replace web-2\n")
	_, next, _ := strings.Cut(page, "next")
	next, _, _ = strings.Cut(next, "\n")
	w.must(strings.TrimSpace(next))
	w.sees("3 of 3 voters answer, one may fail")
	if got := w.must("chubby get /a"); got != "b" {
		t.Errorf("/a has %q", got)
	}
}

// After a loss of quorum, the "chubby status" command tells the operator which members to restart
// to get the cell working again.
func TestSuggestedRestartRestoresQuorum(t *testing.T) {
	w := newWard(t, "web-0", "web-1", "web-2")
	w.start("web-0", "web-1", "web-2")
	w.sees("3 of 3 voters answer, one may fail")
	w.must("chubby set /a b")
	w.end("web-1", os.Kill)
	w.end("web-2", os.Kill)
	w.sees("NO MAJORITY", " start web-1 at "+w.addrs["web-1"]+" and web-2 at "+w.addrs["web-2"]+"\n")
	w.start("web-1", "web-2")
	w.sees("3 of 3 voters answer, one may fail")
	if got := w.must("chubby get /a"); got != "b" {
		t.Errorf("/a has %q", got)
	}
}

// An operator who loses two of three nodes and their disks can rebuild the cell by following the
// advice that the command-line tool prints.
func TestSuggestedCommandsRecoverFromQuorumLoss(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	w := newWard(t, "web-0", "web-1", "web-2")
	w.start("web-0", "web-1", "web-2")
	w.sees("3 of 3 voters answer, one may fail")
	w.must("chubby set /a b")
	w.lose("web-1", "web-2")
	w.sees("NO MAJORITY", "1 of 3 voters")
	advice, err := w.types("chubby doctor")
	cures := commandsIn(advice)
	if err == nil || len(cures) != 1 || !strings.Contains(advice, "stop web-0") {
		w.fail("the doctor has another cure")
	}
	// Use SIGTERM, because all children of a script's background job ignore os.Interrupt.
	w.end("web-0", syscall.SIGTERM)
	steps := commandsIn(w.must(cures[0]))
	w.start("web-0")
	if len(steps) != 2 {
		w.fail("there are other steps")
	}
	w.sees("1 voter answers", "\ncell leader ")
	// The output must advise starting the other nodes, because three addresses are configured.
	if page, _ := w.types(steps[0]); !strings.Contains(page, " start the nodes at "+w.addrs["web-1"]) {
		t.Errorf("nobody says what comes next:\n%s", page)
	}
	w.start("web-1", "web-2")
	w.sees("3 of 3 voters answer, one may fail")
	w.must(steps[1])
	if got := w.must("chubby get /a"); got != "b" {
		t.Errorf("/a has %q", got)
	}
	if left, _ := filepath.Glob(filepath.Join(w.dir, "*before*")); len(left) > 0 {
		t.Errorf("left are %v", left)
	}
}
