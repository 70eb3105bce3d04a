package supervisor

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// When the "chubby lock" command lists which subprocesses of a user's program to stop, it includes
// those whose parent was killed, but not deliberately detached daemons.
func TestDescendantsAreTrackedAcrossProcScans(t *testing.T) {
	const guard, own = 1, 1
	// Each entry of a process table is {parent ID, process ID, Unix session ID}.
	type table [][3]int
	// Process 10 is the program, 20 is su, 21 is the command that su runs, and 22 is its child.
	job := table{{guard, 10, own}, {10, 20, own}, {20, 21, 21}, {21, 22, 21}}
	type step struct {
		at    time.Duration
		phase programPhase
		all   table
		want  []int
	}
	for name, steps := range map[string][]step{
		"su is killed with the program": {
			{1 * second, phaseRunning, job, []int{10, 20, 21, 22}},
			{2 * second, phaseRunning, job, []int{10, 20, 21, 22}},
			{9 * second, phaseTerminating, table{{guard, 21, 21}, {21, 22, 21}}, []int{21, 22}},
			{99 * second, phaseTerminating, table{{guard, 22, 21}}, []int{22}},
		},
		"so early that nobody has seen it": {
			{1 * second, phaseTerminating, table{{guard, 22, 21}}, []int{22}},
		},
		"su is told to end, and waits 2 s; then the program is": {
			{1 * second, phaseRunning, job, []int{10, 20, 21, 22}},
			{2 * second, phaseRunning, job, []int{10, 20, 21, 22}},
			{3 * second, phaseRunning, table{{guard, 10, own}, {10, 20, own}, {guard, 22, 21}}, []int{10, 20, 22}},
			{5 * second, phaseBeforeSignal, table{{guard, 10, own}, {guard, 22, 21}}, []int{10, 22}},
			{99 * second, phaseTerminating, table{{guard, 22, 21}}, []int{22}},
		},
		"its command is killed as it begins, and su is about to end": {
			{1 * second, phaseRunning, table{{guard, 10, own}, {10, 20, own}, {guard, 22, 21}}, []int{10, 20, 22}},
			{1 * second, phaseTerminating, table{{guard, 22, 21}}, []int{22}},
			{99 * second, phaseTerminating, table{{guard, 22, 21}}, []int{22}},
		},
		"all are told as they begin": {
			{1 * second, phaseBeforeSignal, table{{guard, 10, own}, {10, 20, own}, {guard, 22, 21}}, []int{10, 20, 22}},
			{2 * second, phaseTerminating, table{{guard, 22, 21}}, []int{22}},
		},
		"a daemon": {
			{1 * second, phaseRunning, table{{guard, 10, own}, {guard, 31, 30}}, []int{10, 31}},
			{2 * second, phaseBeforeSignal, table{{guard, 10, own}, {guard, 31, 30}, {31, 32, 32}}, []int{10}},
			{3 * second, phaseTerminating, table{{guard, 31, 30}, {guard, 32, 32}}, nil},
		},
		"a daemon that was seen as it began": {
			{1 * second, phaseRunning, table{{guard, 10, own}, {10, 29, own}, {29, 30, 30}}, []int{10, 29, 30}},
			{5 * second, phaseRunning, table{{guard, 10, own}, {guard, 30, 30}}, []int{10, 30}},
			{6 * second, phaseRunning, table{{guard, 10, own}, {guard, 30, 30}}, []int{10}},
		},
		"a daemon that began just before the end": {
			{1 * second, phaseBeforeSignal, table{{guard, 10, own}, {guard, 30, 30}}, []int{10}},
			{2 * second, phaseTerminating, table{{guard, 30, 30}, {30, 31, 30}}, nil},
		},
		"a daemon whose parent looks after it for a while": {
			{1 * second, phaseRunning, table{{guard, 10, own}, {10, 29, own}, {29, 30, 30}}, []int{10, 29, 30}},
			{3 * second, phaseRunning, table{{guard, 10, own}, {10, 29, own}, {29, 30, 30}}, []int{10, 29, 30}},
			{4 * second, phaseRunning, table{{guard, 10, own}, {guard, 30, 30}, {30, 31, 30}}, []int{10, 30, 31}},
			{4*second + orphanGracePeriod, phaseRunning, table{{guard, 10, own}, {guard, 30, 30}, {30, 31, 30}}, []int{10}},
			{99 * second, phaseTerminating, table{{guard, 30, 30}, {30, 31, 30}}, nil},
		},
		"a daemon that the program begins as the last thing": {
			{1 * second, phaseExited, table{{guard, 30, 30}, {guard, 23, own}}, []int{23}},
			{2 * second, phaseTerminating, table{{guard, 30, 30}, {guard, 23, own}}, []int{23}},
		},
		"who would get away at the end": {
			{1 * second, phaseRunning, job, []int{10, 20, 21, 22}},
			{2 * second, phaseTerminating, table{{guard, 40, 40}}, []int{40}},
		},
		"somebody in the background beside su": {
			{1 * second, phaseRunning, append(table{{guard, 23, 21}}, job...), []int{10, 20, 21, 22, 23}},
		},
	} {
		var known sessionTracker
		for i, s := range steps {
			children := make(map[int][]procEntry)
			for _, p := range s.all {
				children[p[0]] = append(children[p[0]], procEntry{process: process{pid: p[1]}, parent: p[0], session: p[2]})
			}
			var list []process
			list, known = known.findDescendants(children, guard, own, s.at, s.phase)
			var got []int
			for _, p := range list {
				got = append(got, p.pid)
			}
			if slices.Sort(got); !slices.Equal(got, s.want) {
				t.Errorf("%s, step %d: %v, want %v", name, i+1, got, s.want)
			}
		}
	}
}

// When a script run by the "chubby lock" command is terminated, its subprocesses get time to
// finish, even those that su moved to another process group.
func TestStopWaitsForAllProcessesUnderSu(t *testing.T) {
	t.Parallel()
	// The job prints the process IDs of su and of itself. Its background child ignores SIGTERM,
	// works for a while, and prints "done" only if the watchdog process (guard) is still alive.
	const job = `sh -c 'trap "" TERM; echo begun >&3; sleep 0.5; kill -0 $GUARD && echo done >&3' & echo $PPID $$ >&3; wait`
	for name, end := range map[string]func(holder *os.Process, su, job int){
		"asked":                         func(holder *os.Process, _, _ int) { holder.Signal(syscall.SIGTERM) },
		"its command killed":            func(_ *os.Process, _, job int) { syscall.Kill(job, syscall.SIGKILL) },
		"its command asked":             func(_ *os.Process, _, job int) { syscall.Kill(job, syscall.SIGTERM) },
		"all killed who know the name":  func(holder *os.Process, su, job int) { killAll(syscall.SIGKILL, holder.Pid, su, job) },
		"all asked who know the name":   func(holder *os.Process, su, job int) { killAll(syscall.SIGTERM, holder.Pid, su, job) },
		"all killed, and the job first": func(holder *os.Process, su, job int) { killAll(syscall.SIGKILL, job, su, holder.Pid) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			holder, lines := begin(t, 20*second, `export GUARD=$PPID; `+underSu(job))
			var su, job int
			for begun := false; !begun || job == 0; {
				line, err := lines.ReadString('\n')
				if begun = begun || line == "begun\n"; err != nil {
					t.Fatal(err)
				}
				fmt.Sscan(line, &su, &job)
			}
			end(holder.Process, su, job)
			want(t, lines, "done")
			wantEnd(t, lines)
		})
	}
}

func killAll(s syscall.Signal, pids ...int) {
	for _, pid := range pids {
		syscall.Kill(pid, s)
	}
}

// underSu returns a shell command that runs script under this test binary's imitation of su.
func underSu(script string) string {
	return fmt.Sprintf(`exec '%s' su sh -c '%s'`, os.Args[0], strings.ReplaceAll(script, `'`, `'\''`))
}

// If the "chubby lock" command dies while running a script, the script's subprocesses are killed,
// even those that were started through su and ignore SIGTERM.
func TestJobUnderSuIgnoringSIGTERMIsKilled(t *testing.T) {
	t.Parallel()
	holder, lines := begin(t, second/10, underSu(`trap '' TERM; `+child+` wait; sleep 1000`))
	want(t, lines, "begun")
	holder.Process.Kill()
	wantEnd(t, lines)
}

// If the "chubby lock" command runs a script that starts a daemon, the daemon keeps running after
// the command has exited.
func TestDaemonOutlivesProgram(t *testing.T) {
	t.Parallel()
	for then, code := range map[string]int{`exit 5`: 5, `exec sleep 1000`: 128 + 15} {
		t.Run(then, func(t *testing.T) {
			t.Parallel()
			holder, lines := begin(t, 20*second, fmt.Sprintf(`'%s' leave sh -c 'echo $$ >&3; exec sleep 1000'; echo left >&3; %s`, os.Args[0], then))
			var pid int
			for left := false; !left || pid == 0; {
				line, err := lines.ReadString('\n')
				if err != nil {
					t.Fatal(err)
				}
				left = left || line == "left\n"
				fmt.Sscan(line, &pid)
			}
			if code != 5 {
				holder.Process.Signal(syscall.SIGTERM)
			}
			holder.Wait()
			if got := holder.ProcessState.ExitCode(); got != code {
				t.Errorf("code %d, want %d", got, code)
			}
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
				t.Errorf("the daemon: %v", err)
			}
		})
	}
}

// A running chubby lock command can still start the user's program after an upgrade has deleted the
// chubby executable.
func TestStartWorksAfterBinaryIsRemoved(t *testing.T) {
	// The program is started through a watchdog (the guard), which is a second chubby process.
	l, err := Start(Options{Guard: []string{"/no/such/file", "guard"}, Program: []string{"sh", "-c", "exit 6"}, Env: os.Environ()}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if code, err := l.Wait(); code != 6 || err != nil {
		t.Errorf("%d, %v", code, err)
	}
}

// The command line of chubby's watchdog process does not mention the program that it supervises, so
// `pkill -f PROGRAM` does not kill the watchdog too.
func TestWatchdogCommandLineOmitsProgramName(t *testing.T) {
	t.Parallel()
	_, lines := begin(t, second, `echo $PPID >&3; sleep 1000`)
	line, err := lines.ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	args, err := os.ReadFile("/proc/" + strings.TrimSpace(line) + "/cmdline")
	if err != nil || len(args) == 0 || strings.Contains(string(args), "sleep") || strings.Contains(string(args), "/") {
		t.Errorf("%q, %v", args, err)
	}
}
