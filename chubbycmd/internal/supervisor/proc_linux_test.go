package supervisor

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// A scan finds a job in another session, and reads no process that is not a descendant.
func TestScanReadsOnlyDescendants(t *testing.T) {
	me := os.Getpid()
	if _, err := os.Stat(fmt.Sprintf("/proc/%d/task/%d/children", me, me)); err != nil {
		t.Skip("the kernel does not list children")
	}
	// On a machine with few processes, as in a container, reading them all would be less work.
	if countSubdirectories("/proc") < 80+4*runtime.GOMAXPROCS(0) {
		t.Skip("the machine has too few processes")
	}
	holder, lines := begin(t, 0, underSu(`echo $$ >&3; exec sleep 1000`))
	var job int
	if _, err := fmt.Fscanln(lines, &job); err != nil {
		t.Fatal(err)
	}
	found := make(map[int]bool)
	for _, children := range readOwnDescendants() {
		for _, e := range children {
			found[e.pid] = true
		}
	}
	if !found[job] || found[me] || found[os.Getppid()] {
		t.Errorf("got %v, want the job %d, but neither the test %d nor its parent", found, job, me)
	}
	holder.Process.Kill()
	wantEnd(t, lines)
}

// The number of a process's threads is known without reading their directory.
func TestThreadsAreCountedWithoutReading(t *testing.T) {
	sleeper := exec.Command("sleep", "1000")
	if err := sleeper.Start(); err != nil {
		t.Fatal(err)
	}
	tasks := fmt.Sprintf("/proc/%d/task", sleeper.Process.Pid)
	alive := countSubdirectories(tasks)
	sleeper.Process.Kill()
	sleeper.Wait()
	if gone := countSubdirectories(tasks); alive != 1 || gone != 0 {
		t.Errorf("got %d threads, and %d after the exit; want 1 and 0", alive, gone)
	}
}

// A child that exits during a scan keeps the guard waiting, because it may have forked. A daemon does not.
func TestUnreapedChildCountsUnlessDaemon(t *testing.T) {
	const guard, own, daemon = 1, 1, 30
	for session, want := range map[int]int{own: 1, daemon: 0} {
		table := map[int][]procEntry{guard: {{process: process{pid: 31}, parent: guard, session: session, dead: true}}}
		if got, _ := (sessionTracker{}).findDescendants(table, guard, own, second, phaseExited); len(got) != want {
			t.Errorf("session %d: got %v, want %d processes", session, got, want)
		}
	}
}

// forkChain returns a command that runs n shells, each of which starts the next and exits. The last
// shell runs the script last. The chain also ends with the test, which removes its file.
func forkChain(t *testing.T, n int, last string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "chain")
	script := `if [ $1 -gt 0 ]; then sh "$0" $(($1 - 1)) & else ` + last + `; fi`
	if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf(`sh '%s' %d`, file, n)
}

// The guard outlives a job whose processes each start the next and exit.
func TestGuardWaitsForForkChain(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	_, lines := begin(t, second, `export GUARD=$PPID; `+forkChain(t, 100, `kill -0 $GUARD && echo guarded >&3`))
	want(t, lines, "guarded")
	wantEnd(t, lines)
}

// The guard kills a job whose processes ignore SIGTERM, and each start the next and exit.
func TestGuardKillsForkChain(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	job := `trap '' TERM; ` + forkChain(t, 50_000, `echo escaped >&3`) + `; echo begun >&3`
	for name, script := range map[string]string{"plain": job, "su": underSu(job + `; exec sleep 1000`)} {
		t.Run(name, func(t *testing.T) {
			holder, lines := begin(t, second/50, script)
			want(t, lines, "begun")
			holder.Process.Signal(syscall.SIGKILL)
			wantEnd(t, lines)
		})
	}
}
