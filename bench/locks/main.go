//go:build linux

// Locks puts the locks of chubby, etcd, ZooKeeper, Redis and PostgreSQL under the same faults.
// ../README.md has the method and the results.
//
//	locks [flags] >results.jsonl   measures, and prints one line of JSON for each run
//	locks table <results.jsonl     prints the results as Markdown
//
// In each run, process A holds a lock and process B waits for it. A, B and each server have a
// network namespace of their own, and the run's namespace is the router between them. The program
// starts itself again for the run, for A, for B and for each other member of a cell.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
)

// The roles in which the program starts itself.
const (
	roleRun          = "run"
	roleHolder       = "holder"
	roleWaiter       = "waiter"
	roleChubbyServer = "chubby-server"
	roleIdleReplica  = "idle-replica"
)

// job describes one run. Each process of the run gets it as an argument.
type job struct {
	System  string
	Fault   string
	Phase   float64  // where the fault falls between two renewals of the lease, from 0 to 1
	Dir     string   // the folder for the run's logs, samples and data
	Servers []string // the IP addresses of the servers
	Host    string   // the IP address of the process that gets this job
}

// command returns the command line that starts this program in a role.
func (j job) command(role string) []string {
	return []string{must(os.Executable()), role, string(must(json.Marshal(j)))}
}

// dataDir is the folder in which the process on j.Host stores its data.
func (j job) dataDir() string { return filepath.Join(j.Dir, "data", j.Host) }

func main() {
	systemPattern := flag.String("systems", ".*", "measure the systems whose whole name matches this `regexp`")
	faultPattern := flag.String("faults", ".*", "inject the faults whose whole name matches this `regexp`")
	repetitions := flag.Int("n", 3, "runs of each system under each fault")
	parallel := flag.Int("p", 12, "runs at the same time")
	flag.Parse()

	roles := map[string]func(job){
		roleRun:          runOnce,
		roleHolder:       runHolder,
		roleWaiter:       runWaiter,
		roleChubbyServer: runChubbyServer,
		roleIdleReplica:  runIdleReplica,
	}
	switch role := flag.Arg(0); {
	case *repetitions < 1 || *parallel < 1:
		log.Fatal("-n and -p must be at least 1")
	case flag.NArg() == 0:
		jobs := planJobs(compileWhole(*systemPattern), compileWhole(*faultPattern), *repetitions)
		check(checkPrerequisites(jobs))
		check(runAll(jobs, *parallel))
	case flag.NArg() == 1 && role == "table":
		printTables(os.Stdout, must(readResults(os.Stdin)))
	case flag.NArg() == 2 && roles[role] != nil:
		var j job
		check(json.Unmarshal([]byte(flag.Arg(1)), &j))
		roles[role](j)
	default:
		log.Fatal("usage: locks [flags] >results.jsonl, or: locks table <results.jsonl")
	}
}

// compileWhole compiles a pattern that must match a whole name.
func compileWhole(pattern string) *regexp.Regexp { return must(regexp.Compile("^(" + pattern + ")$")) }

// planJobs lists the runs. The repetitions spread the fault over the time between two renewals.
func planJobs(wantSystem, wantFault *regexp.Regexp, repetitions int) []job {
	var jobs []job
	for repetition := range repetitions {
		for _, f := range allFaults() {
			for _, s := range allSystems() {
				if !f.appliesTo(s) || !wantSystem.MatchString(s.name) || !wantFault.MatchString(f.name) {
					continue
				}
				phase := (float64(repetition) + rand.Float64()) / float64(repetitions)
				jobs = append(jobs, job{System: s.name, Fault: f.name, Phase: phase})
			}
		}
	}
	return jobs
}

// checkPrerequisites returns an error if there are no jobs, or if this machine cannot run them.
func checkPrerequisites(jobs []job) error {
	if len(jobs) == 0 {
		return errors.New("-systems and -faults select no run")
	}
	if os.Geteuid() != 0 {
		return errors.New("only root can create the network namespaces")
	}
	for _, program := range []string{"ip", "nft"} {
		if _, err := exec.LookPath(program); err != nil {
			return err
		}
	}
	for _, j := range jobs {
		if find := systemNamed(j.System).findServer; find != nil {
			if _, err := find(); err != nil {
				return fmt.Errorf("%s: %w; install it, or leave it out with -systems", j.System, err)
			}
		}
	}
	return nil
}

// runAll runs the jobs, some at the same time. Each run prints its own result.
func runAll(jobs []job, parallel int) error {
	logDir := must(filepath.Abs(must(os.MkdirTemp("", "locks"))))
	check(os.Chmod(logDir, 0o755)) // PostgreSQL runs as another user
	log.Printf("%d runs; their logs stay in %s", len(jobs), logDir)

	var running sync.WaitGroup
	var failed atomic.Int64
	slots := make(chan struct{}, parallel)
	for i, j := range jobs {
		slots <- struct{}{}
		j.Dir = filepath.Join(logDir, fmt.Sprintf("%d_%s_%s", i, j.System, j.Fault))
		running.Go(func() {
			if err := runIsolated(j); err != nil {
				log.Printf("no result from %s: %v", j.Dir, err)
				failed.Add(1)
			}
			<-slots
		})
		time.Sleep(time.Second) // a run needs most of its processor time at its start
	}
	running.Wait()
	if n := failed.Load(); n > 0 {
		return fmt.Errorf("%d of %d runs gave no result", n, len(jobs))
	}
	return nil
}

// runIsolated runs a job in new namespaces, so that it reaches no other network and none of its
// processes outlives it.
func runIsolated(j job) error {
	if err := os.Mkdir(j.Dir, 0o755); err != nil {
		return err
	}
	defer os.RemoveAll(filepath.Join(j.Dir, "data"))
	cmd := child.Self(j.command(roleRun)[1:]...)
	cmd.Dir = "/" // PostgreSQL's user must be able to enter the working directory
	cmd.SysProcAttr = netns.Isolated()
	var stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = os.Stdout, &stderr
	if err := child.Run(cmd, child.Options{}); err != nil {
		return fmt.Errorf("%w: %s", err, &stderr)
	}
	return nil
}

// check ends the process if err is not nil. If that process is a run, the kernel removes the run's
// other processes and its network.
func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
