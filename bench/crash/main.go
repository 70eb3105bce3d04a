//go:build linux

// Crash tests ReleaseOnCrash. A lock holder that is killed must lose its lock at once, and a holder
// that is alive must never be taken for dead, whatever the fault. With -gray, it tests a cell on a
// network that fails partly. See README.md.
//
// The program runs in three roles. The command starts one lab for each test case. A lab is a process
// that acts as the router of a private network, and starts workers on the machines behind it. A
// worker is a member of the cell or a remote client.
package main

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
)

var (
	kills   = flag.Int("kills", 200, "each kill/ case kills the elected process half this many times")
	voters  = flag.Int("voters", 3, "members of the cell, 3 to 7")
	pause   = flag.Duration("pause", 0, "how long the cell is left idle before each kill")
	clients = flag.Int("clients", 1000, "remote clients for the case memory")
	short   = flag.Bool("short", false, "3 kills in each kill/ case, and each fault once for 3 s; four cases at a time")
	gray    = flag.Bool("gray", false, "run the cases in which the network fails partly, instead of the others")
	only    = flag.String("run", "", "run only the cases that match this regular expression")
	labOf   = flag.String("lab", "", "for the program itself: run this case in the present namespaces")
	work    = flag.String("worker", "", "for the program itself: be a worker with these settings")
)

// A trial is one test case. Its function returns the text to print as the result.
type trial struct {
	name string
	run  func(*lab) string
}

func trials() []trial {
	if *gray {
		return grayTrials()
	}
	all := []trial{
		{"kill/member", func(l *lab) string { return killElected(l, anyMember) }},
		{"kill/client", func(l *lab) string { return killElected(l, remoteClient) }},
		{"kill/raft-leader", func(l *lab) string { return killElected(l, raftLeader) }},
	}
	for i, f := range faults {
		for j, kind := range []string{"member", "client"} {
			if !*short || i%2 == j {
				run := func(l *lab) string { return injectFault(l, f, kind == "client") }
				all = append(all, trial{f.name + "/" + kind, run})
			}
		}
	}
	if !*short {
		all = append(all, trial{"memory", measureMemory})
	}
	return all
}

func main() {
	flag.Parse()
	if *short {
		*kills = 6
	}
	chosen, err := regexp.Compile(*only)
	switch {
	case err != nil || flag.NArg() > 0 || *kills < 2 || *clients < 1 || *voters < 3 || *voters > len(memberMachines) || *pause < 0:
		flag.Usage()
		os.Exit(2)
	case *work != "":
		runWorker(*work)
	case *labOf != "":
		runLab(*labOf)
	default:
		if why := whyNoLab(); why != "" {
			fmt.Println("crash: skipped, because", why)
		} else if !runTrials(chosen) {
			os.Exit(1)
		}
	}
}

// whyNoLab returns why this machine cannot run any case, or "" if it can. It starts a lab to find
// out.
func whyNoLab() string {
	if os.Geteuid() != 0 {
		return "network namespaces take root"
	}
	if _, err := exec.LookPath("ip"); err != nil {
		return "the program ip is missing (iproute2)"
	}
	if _, err := exec.LookPath("nft"); err != nil && *gray {
		return "the program nft is missing (nftables)"
	}
	if out, err := startLab(probeCase); err != nil {
		return "this machine cannot run a lab: " + out
	}
	return ""
}

// runTrials runs the chosen cases. It reports whether at least one ran and none failed.
func runTrials(chosen *regexp.Regexp) bool {
	parallel := 1 // so that cases do not disturb each other's times
	if *short || *gray {
		parallel = 4
	}
	semaphore := make(chan struct{}, parallel)
	var wg sync.WaitGroup
	var mu sync.Mutex
	ran, failed := 0, 0
	for _, t := range trials() {
		if !chosen.MatchString(t.name) {
			continue
		}
		ran++
		semaphore <- struct{}{}
		wg.Go(func() {
			defer func() { <-semaphore }()
			out, err := startLab(t.name)
			mu.Lock()
			defer mu.Unlock()
			verdict := "ok"
			if err != nil {
				verdict = "FAIL"
				failed++
			} else if strings.HasPrefix(out, skipped) {
				verdict = "skip"
			}
			indented := strings.ReplaceAll(out, "\n", "\n"+strings.Repeat(" ", 24))
			fmt.Printf("%-4s %-18s %s\n", verdict, t.name, indented)
		})
	}
	wg.Wait()
	if ran == 0 {
		fmt.Println("crash: no case matches", chosen)
	}
	return ran > 0 && failed == 0
}

// startLab runs one case in namespaces of its own, and returns what it printed.
func startLab(name string) (string, error) {
	dir, err := os.MkdirTemp("", "chubby-crash-")
	if err != nil {
		return err.Error(), err
	}
	defer os.RemoveAll(dir)
	defer removeCgroup(dir)
	var out strings.Builder
	cmd := child.Self(append([]string{"-lab", name}, os.Args[1:]...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = dir, &out, &out, netns.Isolated()
	cmd.SysProcAttr.Setsid = true // so that no signal of job control reaches a frozen worker
	err = child.Run(cmd, child.Options{})
	if err != nil && out.Len() == 0 {
		return err.Error(), err
	}
	return strings.TrimSpace(out.String()), err
}
