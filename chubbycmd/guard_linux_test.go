package chubbycmd

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// If the guard stops a job for its deadline although the lease was renewed, chubby reports a loss, and
// does not pass on the job's exit code 0.
func TestRenewalTooLateForGuardIsLoss(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	const job = `[ -e ran ] && exit 42; : >ran; trap 'exit 0' TERM; echo $PPID; while :; do sleep 0.05; done`
	for command, want := range map[string]int{
		"lock":                      exitLockLost,
		"elect --once":              exitLockLost,
		"elect --once --priority 1": exitLockLost,
		"elect":                     exitLedAgain,
		"elect --priority 1":        exitLedAgain,
	} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			addr := cell(t)
			holder := startHolder(t, addr, command, job)
			var guard int
			holder.scanLine(&guard)
			expireDeadline(t, guard)
			if code, said := holder.wait(); code != want || !strings.Contains(said, "not renewed in time") {
				t.Errorf("got exit code %d and %q, want %d and the reason", code, said, want)
			}
		})
	}
}

// expireDeadline sends a guard a deadline that has passed. A real outage has that effect only if it
// ends in the last milliseconds of the lease.
func expireDeadline(t *testing.T, guard int) {
	t.Helper()
	commandLine, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", guard))
	mustSucceed(t, err)
	args := strings.Split(string(commandLine), "\x00")
	orders := args[slices.Index(args, "pipe")+2]
	mustSucceed(t, os.WriteFile(fmt.Sprintf("/proc/%d/fd/%s", guard, orders), []byte("until 1\n"), 0))
}

// A renewal reaches the guard before the old deadline, unless it comes in the last 5 ms of the lease.
func TestDeadlineUpdatesContinueToEndOfLease(t *testing.T) {
	for _, lease := range []time.Duration{time.Second, defaultLease, time.Minute} {
		o := holdOptions{lease: lease}
		last, updates := lease, 0
		for left := lease; left > 0; left -= o.deadlineUpdatePause(left) {
			last = left
			updates++
		}
		if last > 5*time.Millisecond || updates > 100 {
			t.Errorf("lease %v: the last of %d updates comes %v before the end", lease, updates, last)
		}
	}
}

// If the guard crashes or is killed, chubby kills the job's children, leaves the lock to its lease,
// and warns that processes in other sessions survive.
func TestFailedGuardLeavesLockHeld(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	if _, err := exec.LookPath("setsid"); err != nil {
		t.Skip(err)
	}
	const job = `exec 8<&0; sleep 300 & setsid sh -c 'echo $0; read line; echo survived $line' $PPID <&8 & wait`
	for _, s := range []syscall.Signal{syscall.SIGABRT, syscall.SIGKILL} {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			addr := cell(t)
			holder := startHolder(t, addr, "lock", job)
			var guard int
			holder.scanLine(&guard)
			mustSucceed(t, syscall.Kill(guard, s))
			if code, said := holder.wait(); code != exitFailed || !strings.Contains(said, "in other sessions") {
				t.Errorf("got exit code %d and %q, want %d and a warning", code, said, exitFailed)
			}
			if code, said := startHolder(t, addr, "lock -n", "true").wait(); code != exitNotObtained {
				t.Errorf("a rival got exit code %d and %q, want %d", code, said, exitNotObtained)
			}
			holder.stdin.Close()
			if rest, err := io.ReadAll(holder.stdout); string(rest) != "survived\n" || err != nil {
				t.Errorf("got %q, %v; want only the other session to survive", rest, err)
			}
		})
	}
}

// startHolder runs a shell script under "chubby lock" or "chubby elect", with a lease that outlasts the test.
func startHolder(t *testing.T, addr, command, script string) *testProcess {
	t.Helper()
	self, err := os.Executable()
	mustSucceed(t, err)
	return startProcess(t, t.TempDir(), slices.Concat([]string{self, "chubby"}, strings.Fields(command),
		[]string{"/job", "--addrs", addr, "--timeout", "1m", "--lease", "1m", "--", "sh", "-c", script})...)
}

// testProcess is a process without a terminal, whose standard streams belong to a test.
type testProcess struct {
	t          *testing.T
	cmd        *exec.Cmd
	stdin      *os.File
	stdout     *bufio.Reader // ends when the process and all its descendants have exited
	stderrFile string
}

// startProcess starts a process in dir. The test's cleanup kills it, and waits for its descendants.
func startProcess(t *testing.T, dir string, args ...string) *testProcess {
	t.Helper()
	const hung = 4 * time.Minute
	ctx, kill := context.WithTimeout(context.Background(), hung)
	t.Cleanup(kill)
	itsStdin, stdin, err := os.Pipe()
	mustSucceed(t, err)
	defer itsStdin.Close()
	stdout, itsStdout, err := os.Pipe()
	mustSucceed(t, err)
	defer itsStdout.Close()
	mustSucceed(t, stdout.SetReadDeadline(time.Now().Add(hung)))
	stderr, err := os.Create(filepath.Join(dir, "stderr"))
	mustSucceed(t, err)
	defer stderr.Close()

	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = dir, itsStdin, itsStdout, stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	mustSucceed(t, cmd.Start())
	t.Cleanup(func() {
		defer stdout.Close()
		stdin.Close()
		kill()
		_ = cmd.Wait() // the test may have waited already
		if _, err := io.Copy(io.Discard, stdout); err != nil {
			t.Errorf("%v has left processes behind: %v", args, err)
		}
	})
	return &testProcess{t, cmd, stdin, bufio.NewReader(stdout), stderr.Name()}
}

// scanLine reads one line of the process's output into value.
func (p *testProcess) scanLine(value any) {
	p.t.Helper()
	if _, err := fmt.Fscanln(p.stdout, value); err != nil {
		said, _ := os.ReadFile(p.stderrFile)
		p.t.Fatalf("%v; standard error has %q", err, said)
	}
}

// wait returns the process's exit code and its standard error.
func (p *testProcess) wait() (code int, said string) {
	p.t.Helper()
	_ = p.cmd.Wait() // the exit code shows any failure
	text, err := os.ReadFile(p.stderrFile)
	mustSucceed(p.t, err)
	return p.cmd.ProcessState.ExitCode(), string(text)
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
