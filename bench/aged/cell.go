package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/child"
)

// cell is three nodes with the default options in this process, over loopback TCP.
type cell struct {
	dir     string
	callers int
	peers   map[string]string
	nodes   [3]*chubby.Node // nil while stopped
}

func nodeID(i int) string { return fmt.Sprint("n", i) }

func newCell(dir string, callers int) (*cell, error) {
	c := &cell{dir: dir, callers: callers, peers: map[string]string{}}
	addrs, err := child.FreeAddrs(len(c.nodes))
	for i, addr := range addrs {
		c.peers[nodeID(i)] = addr
	}
	return c, err
}

// start opens the given nodes at the same time, and waits until they are ready.
func (c *cell) start(ctx context.Context, nodes ...int) error {
	var wg sync.WaitGroup
	errs := make([]error, len(c.nodes))
	for _, i := range nodes {
		wg.Go(func() {
			id := nodeID(i)
			o := chubby.Options{ID: id, Dir: filepath.Join(c.dir, id), Listen: c.peers[id], Peers: c.peers}
			if c.nodes[i], errs[i] = chubby.Open(o); errs[i] == nil {
				errs[i] = c.nodes[i].WaitReady(ctx)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// stop closes the given nodes at the same time.
func (c *cell) stop(nodes ...int) {
	var wg sync.WaitGroup
	for _, i := range nodes {
		if n := c.nodes[i]; n != nil {
			wg.Go(func() { _ = n.Close() }) // the next start reports any damage
			c.nodes[i] = nil
		}
	}
	wg.Wait()
}

// leader returns the number of the Raft leader, or 0 during an election.
func (c *cell) leader() int {
	leads := func(n *chubby.Node) bool { return n.Status().Role == chubby.RoleLeader }
	return max(slices.IndexFunc(c.nodes[:], leads), 0)
}

// operation is one call, or one lock cycle. i counts the operations of a load, from 0.
type operation func(ctx context.Context, n *chubby.Node, caller, i int) error

func lockCycle(ctx context.Context, n *chubby.Node, caller, _ int) error {
	lock, err := n.Lock(ctx, fmt.Sprint("/jobs/", caller))
	if err != nil {
		return err
	}
	return lock.Unlock(ctx)
}

// load has all callers run op on the Raft leader while more reports true. It returns the latencies.
func (c *cell) load(ctx context.Context, op operation, more func(i int) bool) ([]time.Duration, error) {
	leader := c.nodes[c.leader()]
	latencies, errs := make([][]time.Duration, c.callers), make([]error, c.callers)
	var started atomic.Int64
	var wg sync.WaitGroup
	for caller := range c.callers {
		wg.Go(func() {
			for errs[caller] == nil {
				i := int(started.Add(1)) - 1
				if !more(i) {
					return
				}
				began := time.Now()
				errs[caller] = op(ctx, leader, caller, i)
				latencies[caller] = append(latencies[caller], time.Since(began))
			}
		})
	}
	wg.Wait()
	return slices.Concat(latencies...), errors.Join(errs...)
}

func upTo(count int) func(i int) bool { return func(i int) bool { return i < count } }

// snapshotTime returns when node i last wrote a snapshot.
func (c *cell) snapshotTime(i int) time.Time {
	info, err := os.Stat(filepath.Join(c.dir, nodeID(i), "snap.db"))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
