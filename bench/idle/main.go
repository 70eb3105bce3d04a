//go:build linux

// Idle measures the CPU time and the network traffic of idle replicas. See ../README.md.
//
// The program runs in three roles. The command starts one router for each size of cell. A router has
// a private network, and starts each replica in a network namespace of its own, so that the kernel
// counts the packets of each replica. The kernel kills the replicas when their router exits.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
)

const (
	minReplicas = 3 // also the replicas' Expect
	maxReplicas = 100
)

var (
	sizes     = flag.String("replicas", "3,7,30", "the sizes of the cells, separated by commas")
	settle    = flag.Duration("settle", 12*time.Second, "how long to wait after all replicas are ready")
	length    = flag.Duration("for", 30*time.Second, "how long to measure each cell; some traffic comes only every 30 s")
	asRouter  = flag.Int("router", 0, "for the program itself: measure a cell of this size")
	asProbe   = flag.Bool("probe", false, "for the program itself: only try to build a network")
	asReplica = flag.Bool("replica", false, "for the program itself: be a replica")
)

func main() {
	flag.Parse()
	var err error
	switch {
	case flag.NArg() > 0 || *settle < 0 || *length <= 0:
		flag.Usage()
		os.Exit(2)
	case *asReplica:
		err = runReplica()
	case *asProbe:
		_, err = buildNetwork(1)
	case *asRouter > 0:
		err = measureCell(*asRouter)
	default:
		err = measureAll()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "idle:", err)
		os.Exit(1)
	}
}

func measureAll() error {
	list := strings.Split(*sizes, ",")
	for _, size := range list {
		if n, err := strconv.Atoi(size); err != nil || n < minReplicas || n > maxReplicas {
			return fmt.Errorf("-replicas: %q is not a number from %d to %d", size, minReplicas, maxReplicas)
		}
	}
	if _, err := runIsolated("-probe"); err != nil {
		fmt.Println("idle: skipped, because this machine cannot build a private network:", err)
		return nil
	}
	fmt.Println(tableHead)
	for _, size := range list {
		rows, err := runIsolated("-router=" + size)
		if err != nil {
			return err
		}
		fmt.Print(rows)
	}
	return nil
}

// runIsolated runs this program in the given role with its own network, mounts and working
// directory, and returns its output.
func runIsolated(role string) (string, error) {
	dir, err := os.MkdirTemp("", "chubby-idle-")
	if err != nil {
		return "", err
	}
	cmd := child.Self(append([]string{role}, os.Args[1:]...)...)
	cmd.Dir, cmd.SysProcAttr = dir, netns.Unprivileged()
	cmd.SysProcAttr.Unshareflags = syscall.CLONE_NEWNS
	out, err := child.Output(cmd, nil)
	return out, errors.Join(err, os.RemoveAll(dir))
}
