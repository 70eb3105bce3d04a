package supervisor

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// A process that only the earlier scan found is signalled too, unless it has exited or its ID was reused.
func TestMissedProcessIsAddedOnce(t *testing.T) {
	sleeper := exec.Command("sleep", "1000")
	mustSucceed(t, sleeper.Start())
	exited, _ := readProcess(strconv.Itoa(sleeper.Process.Pid))
	sleeper.Process.Kill()
	sleeper.Wait()
	me, _ := readProcess(strconv.Itoa(os.Getpid()))
	if exited.startedAt == 0 || exited.startedAt < me.startedAt {
		t.Fatalf("a child started at %d, and its parent at %d", exited.startedAt, me.startedAt)
	}
	alive, predecessor, moved := me.process, me.process, me.process
	predecessor.startedAt--
	moved.group++
	for name, c := range map[string]struct{ earlier, later, want []process }{
		"missed":        {[]process{alive}, nil, []process{alive}},
		"new":           {nil, []process{alive}, []process{alive}},
		"found twice":   {[]process{alive}, []process{alive}, []process{alive}},
		"changed group": {[]process{alive}, []process{moved}, []process{moved}},
		"exited":        {[]process{exited.process}, nil, nil},
		"reused ID":     {[]process{predecessor}, nil, nil},
	} {
		if got := addMissedProcesses(c.later, c.earlier); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

// nestedWorkers runs $1 nested shells, each with a worker in a process group of its own. SIGTERM kills
// the outermost shell, and each of the others exits when the pipe from its parent ends.
const nestedWorkers = `
step() {
	trap - TERM; set -m
	(echo begun; read -u 8) &
	trap '' TERM; set +m
	if [ $1 -gt 1 ]; then exec 9> >(step $(($1 - 1)); read); fi
}
step $1; trap - TERM; echo begun; read -u 8
`

// Every worker gets SIGTERM, even if its parent exits while the guard looks for the workers.
func TestWorkersOfExitingParentsGetSIGTERM(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipWithout(t, "bash")
	const workers, rounds = 40, 5
	file := filepath.Join(t.TempDir(), "job")
	mustSucceed(t, os.WriteFile(file, []byte(nestedWorkers), 0o600))
	for range rounds {
		j := startJob(t, Options{KillAfter: time.Hour}, fmt.Sprintf(`exec bash '%s' %d`, file, workers))
		for range workers + 1 {
			want(t, j.lines, "begun")
		}
		j.Stop()
		wantEnd(t, j.lines)
	}
}

// A suspended worker in another process group is resumed, so that it can handle SIGTERM.
func TestSuspendedWorkerIsResumedForSIGTERM(t *testing.T) {
	skipWithout(t, "bash")
	// The program outlives the worker, because the kernel itself resumes an orphaned process group.
	j := startJob(t, Options{KillAfter: time.Hour}, `exec bash -c '
		set -m; (trap "echo asked; exit" TERM; kill -STOP $BASHPID; :) & wait $!
		trap "" TERM; echo suspended; read -u 8'`)
	want(t, j.lines, "suspended")
	j.Stop()
	want(t, j.lines, "asked")
}

// A suspended program has not exited, so even a guard that leaves children behind waits for it.
func TestSuspendedProgramHasNotExited(t *testing.T) {
	j := startJob(t, Options{Leave: true, KillAfter: time.Hour}, `
		(until grep -q '^State:.T' /proc/$PROGRAM/status; do sleep 0.01; done; echo suspended; read line <&8; kill -CONT $PROGRAM) &
		kill -STOP $$; exit 7`)
	want(t, j.lines, "suspended")
	fmt.Fprintln(j.input, "resume")
	wantEnd(t, j.lines)
	if code, err := j.Wait(); code != 7 || err != nil {
		t.Errorf("got exit code %d and %v, want 7", code, err)
	}
}
