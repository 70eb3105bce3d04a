package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/cputime"
)

// measureWrites stores a state, and prints the speed and the cost of writes beside that state.
func measureWrites(ctx context.Context, c *cell, o options) error {
	if _, err := c.load(ctx, setKeys("/state/", o.stateKiB, 1024), upTo(o.stateKiB)); err != nil {
		return err
	}
	op := lockCycle
	if o.valueBytes > 0 {
		op = setKeys("/hot/", 10, o.valueBytes)
	}
	timed, cancel := context.WithTimeout(ctx, o.writes)
	defer cancel()
	var snapshots int
	var wg sync.WaitGroup
	wg.Go(func() { snapshots = c.countSnapshots(timed) })
	began, cpu, written := time.Now(), cputime.Used(), bytesWritten()
	latencies, err := c.load(ctx, op, func(int) bool { return timed.Err() == nil })
	took, cpu, written := time.Since(began), cputime.Used()-cpu, bytesWritten()-written
	wg.Wait()
	count := len(latencies)
	if err != nil || count == 0 {
		return errors.Join(errors.New("the writes have failed"), err)
	}
	slices.Sort(latencies)
	fmt.Printf("state=%dKiB value=%d callers=%d: %.0f ops/s, p99 %.2f ms, %d snapshots; each op: %.1f µs of CPU, %d B to disk\n",
		o.stateKiB, o.valueBytes, o.callers, float64(count)/took.Seconds(), latencies[count*99/100].Seconds()*1e3,
		snapshots, cpu.Seconds()*1e6/float64(count), written/count)
	return nil
}

// setKeys returns an operation that writes a random value to the next of so many keys.
func setKeys(dir string, keys, valueBytes int) operation {
	value := make([]byte, valueBytes)
	_, _ = rand.Read(value) // rand.Read never returns an error
	return func(ctx context.Context, n *chubby.Node, _, i int) error {
		_, err := n.Set(ctx, fmt.Sprint(dir, i%keys), value)
		return err
	}
}

// countSnapshots counts the snapshots of one node until ctx ends.
func (c *cell) countSnapshots(ctx context.Context) (count int) {
	for last := c.snapshotTime(0); ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		if now := c.snapshotTime(0); !now.Equal(last) {
			last = now
			count++
		}
	}
	return count
}

// bytesWritten returns how many bytes this process has sent to disks. Only Linux tells; elsewhere it
// is 0.
func bytesWritten() (bytes int) {
	counters, _ := os.ReadFile("/proc/self/io")
	_, rest, _ := strings.Cut(string(counters), "\nwrite_bytes:")
	_, _ = fmt.Sscan(rest, &bytes)
	return bytes
}
