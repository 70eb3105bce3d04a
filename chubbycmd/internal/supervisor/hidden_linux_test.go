package supervisor

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

// hide is a prefix that runs a command in another group, so that hidepid hides it from the guard.
const hide = `setpriv --regid 65533 --clear-groups `

// enterHidepid reports whether /proc is mounted with hidepid for this test. Otherwise it runs the test
// again in namespaces where that is so, and the caller must return.
func enterHidepid(t *testing.T) bool {
	t.Helper()
	const inside = "SUPERVISOR_TEST_HIDEPID"
	if os.Getenv(inside) != "" {
		return true
	}
	// hidepid hides nothing from the group root, or from a process that may trace all others.
	const script = `mount -t proc -o hidepid=2 proc /proc &&
		exec setsid setpriv --regid 65534 --clear-groups --inh-caps -sys_ptrace --bounding-set -sys_ptrace "$@"`
	run := func(args ...string) ([]byte, error) {
		cmd := exec.Command("unshare", append([]string{"--mount", "--pid", "--kill-child", "sh", "-c", script, "sh"}, args...)...)
		cmd.Env = append(os.Environ(), inside+"=1")
		return cmd.CombinedOutput()
	}
	if out, err := run("sh", "-c", `[ -e /proc/1/task/1/children ] && `+hide+`test ! -e /proc/1/stat; exit $?`); err != nil {
		t.Skipf("needs root for a private /proc with hidepid, and a kernel that lists children: %v: %s", err, out)
	}
	if out, err := run(os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$"); err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Errorf("%v:\n%s", err, out)
	}
	return false
}

// The guard treats the processes that /proc hides like any others.
func TestHiddenProcessesAreSupervised(t *testing.T) {
	if !enterHidepid(t) {
		return
	}
	t.Run("a worker is awaited", func(t *testing.T) {
		j := startJob(t, Options{}, hide+`sh -c '(`+lateWorker+`) &'`)
		want(t, j.lines, "guarded")
		wantEnd(t, j.lines)
	})
	t.Run("a daemon is not awaited", func(t *testing.T) {
		startJob(t, Options{}, hide+`setsid sh -c 'cat <&8 &'`).wantDaemon(t)
	})
	t.Run("a worker gets SIGTERM", func(t *testing.T) {
		// In a terminal, no signal to a process group reaches the worker.
		j := startJob(t, Options{Terminal: true, KillAfter: time.Hour}, hide+`sh -c 'echo begun; exec cat' <&8 & wait`)
		want(t, j.lines, "begun")
		j.Stop()
		wantEnd(t, j.lines)
	})
	t.Run("a worker and its child get SIGKILL", func(t *testing.T) {
		j := startJob(t, Options{Terminal: true}, `trap '' TERM; `+hide+`sh -c 'cat <&8 & echo begun; wait' & wait`)
		want(t, j.lines, "begun")
		j.Stop()
		wantEnd(t, j.lines)
	})
	t.Run("a scan of all processes finds a child", func(t *testing.T) {
		child := exec.Command("sh", "-c", `exec `+hide+`sh -c 'echo; exec sleep 1000'`)
		out, err := child.StdoutPipe()
		mustSucceed(t, err)
		mustSucceed(t, child.Start())
		defer child.Wait()
		defer child.Process.Kill()
		_, err = out.Read(make([]byte, 1))
		mustSucceed(t, err)
		has := func(table map[int][]procEntry) bool {
			return slices.ContainsFunc(table[os.Getpid()], func(e procEntry) bool { return e.pid == child.Process.Pid })
		}
		if before, after := has(readProcessTable()), has(addHiddenChildren(readProcessTable())); before || !after {
			t.Errorf("the child is listed: %v, and with the hidden children: %v; want false and true", before, after)
		}
	})
}
