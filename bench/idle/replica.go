//go:build linux

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/cputime"
)

// sample is what a replica has used since its start.
type sample struct {
	State          state
	Uptime, CPU    time.Duration
	Packets, Bytes int64 // sent, including the Ethernet, IP and TCP headers
}

// state is what must not change during a measurement.
type state struct {
	Role  chubby.Role
	Term  uint64
	Leads bool // the replica is the application leader
}

// runReplica runs the README's program. Once the node is ready, it responds to each line of standard
// input with a sample.
func runReplica() error {
	ctx, started := context.Background(), time.Now()
	opts, err := chubby.LoadEnv()
	if err != nil {
		return err
	}
	node, err := chubby.Open(opts)
	if err != nil {
		return err
	}
	var leads atomic.Bool
	go func() {
		log.Fatal(node.RunLeader(ctx, "/orders/leader", nil, func(ctx context.Context, _ *chubby.Leadership) error {
			leads.Store(true)
			defer leads.Store(false)
			<-ctx.Done()
			return nil
		}))
	}()
	if err := node.WaitReady(ctx); err != nil {
		return err
	}
	for requests := bufio.NewScanner(os.Stdin); requests.Scan(); {
		status := node.Status()
		s := sample{State: state{status.Role, status.Term, leads.Load()}, Uptime: time.Since(started), CPU: cputime.Used()}
		if s.Packets, s.Bytes, err = readSent(); err != nil {
			return fmt.Errorf("read the counters of eth0: %w", err)
		}
		if err := json.NewEncoder(os.Stdout).Encode(s); err != nil {
			return err
		}
	}
	return nil
}

// readSent returns what the replica's machine has sent on its network interface.
func readSent() (packets, bytes int64, err error) {
	table, err := os.ReadFile("/proc/self/net/dev")
	if err != nil {
		return 0, 0, err
	}
	_, row, _ := strings.Cut(string(table), " eth0:")
	rx := new(int64) // the first eight columns count what was received
	_, err = fmt.Sscan(row, rx, rx, rx, rx, rx, rx, rx, rx, &bytes, &packets)
	return packets, bytes, err
}
