package chubbycmd

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/chubbygo/chubby"
)

var sweptBinary = flag.String("sweep", "", "run TestJobsAcrossOutages with the chubby binary at this absolute `path`")

const (
	sweepLease     = 6 * time.Second
	sweepKillAfter = time.Second
	exitLedAgain   = 42 // the exit code of sweepJob's second run, under chubby elect
)

// sweepJob exits with 0 on SIGTERM, but leaves a worker that ignores SIGTERM and runs until standard
// input ends. All its processes share a lock on the file "alive". It prints the guard's first
// deadline, which is the end of the lease.
const sweepJob = `
if [ -e alive ]; then flock -n alive true && exit 42; exit 1; fi
exec 8<&0 9>alive
flock 9
trap '' TERM
cat <&8 &
if [ "$1" = fork ]; then sh chain 1000; fi
trap ': >stopped; exit 0' TERM
echo "${GUARD_MARK#*.}"
wait
: >finished
`

// sweepChain starts its successor and exits, $1 times at most, and only while its file exists.
const sweepChain = `
if [ $(($1 % 5)) = 1 ]; then sleep 0.3; fi
if [ $1 -gt 0 ] && [ -e chain ]; then sh chain $(($1 - 1)) & fi
`

// inTerminal runs a command with a terminal as its standard input. The former input is descriptor 7.
var inTerminal = []string{"sh", "-c", `exec "$@" 7<&0 </dev/ptmx`, "sh"}

// underHidepid runs a command from which /proc hides the processes of other groups. It exits only after
// the job, because the end of the PID namespace would kill a job that has escaped.
var underHidepid = []string{"unshare", "--mount", "--pid", "--kill-child", "setsid", "sh", "-c", `
mount -t proc -o hidepid=2 proc /proc || exit
setpriv --regid 65534 --clear-groups --inh-caps -sys_ptrace --bounding-set -sys_ptrace "$@"
code=$?
if [ -e alive ]; then flock alive true; fi
exit $code`, "sh"}

// Whenever an outage ends, no job of "chubby lock" or "chubby elect" is alive when its successor gets
// the lock, and no interrupted job counts as a success. The test takes about three minutes:
//
//	go build -o bin/ ./cmd/chubby
//	go test -v -run TestJobsAcrossOutages ./chubbycmd -sweep "$PWD/bin/chubby"
func TestJobsAcrossOutages(t *testing.T) {
	if *sweptBinary == "" {
		t.Skip("starts thousands of processes: pass -sweep")
	}
	addr := cell(t)
	t.Run("idle=0", func(t *testing.T) { sweepOutages(t, addr) })
	t.Run("idle=2000", func(t *testing.T) {
		startIdleProcesses(t, 2000)
		sweepOutages(t, addr)
		t.Run("one core", func(t *testing.T) { stopCrowdOnOneCore(t, addr) })
	})
}

// sweepOutages ends outages around the end of the lease and of --kill-after, for each kind of job.
func sweepOutages(t *testing.T, addr string) {
	const ms, kill = time.Millisecond, sweepKillAfter
	ends := []time.Duration{
		-2000 * ms, -600 * ms, -300 * ms, -100 * ms, -20 * ms, -3 * ms, 20 * ms, 500 * ms,
		kill - 50*ms, kill + 50*ms, kill + 600*ms, kill + 1500*ms,
	}
	jobs := map[string][]string{
		"plain":   {"sh", "job"},
		"timeout": {"timeout", "600", "sh", "job"},
		"su":      {"su", "root", "-s", "/bin/sh", "-c", "exec sh job"},
		"forking": {"sh", "job", "fork"},
		"session": {"sh", "-c", "exec setsid -w sh job <&7"}, // in a terminal, setsid does not fork
		"hidden":  {"setpriv", "--regid", "65533", "--clear-groups", "sh", "job"},
	}
	wrappers := map[string][]string{"session": inTerminal, "hidden": underHidepid}
	for together := range slices.Chunk(ends, 2) {
		var wg sync.WaitGroup
		for _, end := range together {
			for _, command := range []string{"lock", "elect"} {
				for name, job := range jobs {
					o := jobOutage{wrapper: wrappers[name], command: []string{*sweptBinary, command}, job: job, end: end}
					wg.Go(func() {
						t.Run(fmt.Sprint(command, ",", name, ",", end), func(t *testing.T) { o.run(t, addr) })
					})
				}
			}
		}
		wg.Wait()
	}
}

// stopCrowdOnOneCore takes the locks of 16 jobs at once. Their guards share a core, and must find each
// job in a session of its own.
func stopCrowdOnOneCore(t *testing.T, addr string) {
	var allowed unix.CPUSet
	mustSucceed(t, unix.SchedGetaffinity(0, &allowed))
	core := 0
	for !allowed.IsSet(core) {
		core++
	}
	o := jobOutage{
		command: []string{"taskset", "-c", strconv.Itoa(core), *sweptBinary, "lock"},
		job:     []string{"setsid", "-fw", "sh", "job"},
		end:     2 * sweepLease, // also after a slow start, during which the lease was renewed
	}
	var wg sync.WaitGroup
	for i := range 16 {
		wg.Go(func() {
			t.Run(strconv.Itoa(i), func(t *testing.T) {
				if handled := o.run(t, addr); !handled {
					t.Error("the job did not get SIGTERM in time to handle it")
				}
			})
		})
	}
	wg.Wait()
}

// startIdleProcesses starts n processes, which exit when the test ends or its process dies.
func startIdleProcesses(t *testing.T, n int) {
	const script = `exec 8<&0; for i in $(seq $0); do read line <&8 & done; echo started; wait`
	p := startProcess(t, t.TempDir(), "sh", "-c", script, strconv.Itoa(n))
	p.scanLine(new(string))
	t.Cleanup(func() {
		p.stdin.Close()
		p.wait()
	})
}

// jobOutage is one case of the sweep: a holder is cut off from the cell as soon as its job runs.
type jobOutage struct {
	wrapper      []string // runs the command, if it is not empty
	command, job []string
	end          time.Duration // how long after the end of the lease the outage ends
}

// run checks the case, and reports whether the job handled a SIGTERM. The clock only aims the outage;
// the checks depend on the order of events.
func (o jobOutage) run(t *testing.T, addr string) (handled bool) {
	if o.job[0] == "su" && os.Getuid() != 0 {
		t.Skip("su needs root")
	}
	if _, err := exec.LookPath(o.job[0]); err != nil {
		t.Skip(err)
	}
	if len(o.wrapper) > 0 {
		if out, err := exec.Command(o.wrapper[0], slices.Concat(o.wrapper[1:], []string{"true"})...).CombinedOutput(); err != nil {
			t.Skipf("this machine does not allow the job's terminal or namespace: %v: %s", err, out)
		}
	}
	dir, path, link := t.TempDir(), "/"+t.Name(), newLine(t, addr)
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "job"), []byte(sweepJob), 0o600))
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "chain"), []byte(sweepChain), 0o600))
	holder := startProcess(t, dir, slices.Concat(o.wrapper, o.command, []string{
		path, "--addrs", link.addr, "--timeout", "1m",
		"--lease", sweepLease.String(), "--kill-after", sweepKillAfter.String(), "--",
	}, o.job)...)
	finishJob := sync.OnceFunc(func() {
		holder.stdin.Close()
		os.Remove(filepath.Join(dir, "chain"))
	})
	defer finishJob()

	var deadline time.Duration
	holder.scanLine(&deadline)
	var now unix.Timespec
	mustSucceed(t, unix.ClockGettime(unix.CLOCK_BOOTTIME, &now))
	leaseEnd := time.Now().Add(deadline - time.Duration(now.Nano()))
	link.cut()
	succeeded := make(chan error, 1)
	go func() { succeeded <- succeedJob(t.Context(), addr, path, filepath.Join(dir, "alive")) }()
	time.Sleep(time.Until(leaseEnd.Add(o.end)))
	link.heal()

	// A job that has survived the outage must last beyond the moment at which a successor could start.
	time.Sleep(time.Until(leaseEnd.Add(sweepKillAfter + 2*time.Second)))
	if !exists("stopped") {
		finishJob()
	}
	if err := <-succeeded; err != nil {
		t.Error(err)
	}
	finishJob()

	code, said := holder.wait()
	finished := exists("finished")
	t.Logf("finished: %v, exit code: %d", finished, code)
	afterLoss := exitLockLost
	if slices.Contains(o.command, "elect") {
		afterLoss = exitLedAgain
	}
	switch {
	case finished && code == 0:
	case code == afterLoss && strings.Contains(said, " lost: "):
	case code == exitLockLost && strings.Contains(said, "guard ended by"): // elect also exits if it had to kill a slow guard
	default:
		t.Errorf("got exit code %d and %q; want 0 for a finished job, or else %d and a message", code, said, afterLoss)
	}
	return exists("stopped")
}

// succeedJob waits for the lock at path, and returns an error if a job then still locks the file alive.
func succeedJob(ctx context.Context, addr, path, alive string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	file, err := os.Open(alive)
	if err != nil {
		return err
	}
	defer file.Close()
	client, err := chubby.Dial(ctx, chubby.DialOptions{Addrs: []string{addr}})
	if err != nil {
		return err
	}
	defer client.Close()
	return client.WithLock(ctx, path, func(context.Context, *chubby.Lock) error {
		if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
			return fmt.Errorf("the job is alive when its successor starts: %w", err)
		}
		return unix.Flock(int(file.Fd()), unix.LOCK_UN)
	})
}
