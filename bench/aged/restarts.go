package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/child"
)

// measureRestarts ages the cell, and prints the times of each kind of start.
func measureRestarts(ctx context.Context, c *cell, o options) error {
	// A lock cycle is two revisions, and a cell in -dir may have some already.
	missing := o.cycles - int(c.nodes[0].Status().Revision/2)
	if _, err := c.load(ctx, lockCycle, upTo(missing)); err != nil {
		return err
	}
	limit := math.MaxInt
	for _, kind := range []struct {
		name    string
		measure func(context.Context) (time.Duration, error)
	}{{"one restarts", c.restartOne}, {"all restart", c.restartAll}, {"one joins", c.join}} {
		var times []time.Duration
		for range o.rounds {
			if o.aim && o.cycles > 0 {
				var err error
				if limit, err = c.approachSnapshot(ctx, limit, o.rest); err != nil {
					return err
				}
			}
			took, err := kind.measure(ctx)
			if err != nil {
				return fmt.Errorf("%s: %w", kind.name, err)
			}
			times = append(times, took.Round(10*time.Millisecond))
		}
		slices.Sort(times)
		fmt.Printf("%-12s %v; log of %d MiB\n", kind.name, times, c.nodes[0].Status().LogBytes>>20)
	}
	if limit < math.MaxInt {
		fmt.Println("lock cycles since the last snapshot:", limit)
	}
	return nil
}

// approachSnapshot brings all nodes close to their next snapshot, and returns the lock cycles since
// their last one. It tries limit cycles. If a snapshot comes first, it tries 95% of those that ran.
func (c *cell) approachSnapshot(ctx context.Context, limit int, rest time.Duration) (cycles int, err error) {
	for ; ; limit = cycles * 95 / 100 {
		var before [len(c.nodes)]time.Time
		for i, n := range c.nodes {
			if err := n.Snapshot(ctx); err != nil {
				return 0, err
			}
			before[i] = c.snapshotTime(i)
		}
		time.Sleep(rest)
		noSnapshot := func() bool {
			return before == [...]time.Time{c.snapshotTime(0), c.snapshotTime(1), c.snapshotTime(2)}
		}
		var seen atomic.Bool
		latencies, err := c.load(ctx, lockCycle, func(i int) bool {
			if i%32 == 0 && !noSnapshot() {
				seen.Store(true)
			}
			return i < limit && !seen.Load()
		})
		if cycles = len(latencies); err != nil || noSnapshot() {
			return cycles, err
		}
	}
}

func (c *cell) restartOne(ctx context.Context) (time.Duration, error) {
	return c.restart(ctx, (c.leader()+1)%len(c.nodes))
}

func (c *cell) restartAll(ctx context.Context) (time.Duration, error) { return c.restart(ctx, 0, 1, 2) }

func (c *cell) restart(ctx context.Context, nodes ...int) (time.Duration, error) {
	c.stop(nodes...)
	began := time.Now()
	err := c.start(ctx, nodes...)
	return time.Since(began), err
}

// join returns how long a new nonvoter takes to become ready, and removes it again.
func (c *cell) join(ctx context.Context) (time.Duration, error) {
	addrs, err := child.FreeAddrs(1)
	if err != nil {
		return 0, err
	}
	dir := filepath.Join(c.dir, "new")
	defer os.RemoveAll(dir)
	began := time.Now()
	n, err := chubby.Open(chubby.Options{
		ID: "new", Dir: dir, Listen: addrs[0], Join: []string{c.peers[nodeID(c.leader())]}, Nonvoter: true,
	})
	if err != nil {
		return 0, err
	}
	err = n.WaitReady(ctx)
	took := time.Since(began)
	return took, errors.Join(err, n.Close(), c.nodes[c.leader()].RemoveMember(ctx, "new"))
}
