//go:build unix

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
)

// dimension is one way in which a cell grows, such as the number of its entries or of its sessions.
type dimension struct {
	name       string
	sizes      []int
	quickSizes []int // the sizes with -quick
	// grow takes the cell from one size to a larger one.
	grow func(ctx context.Context, c *cell, from, to int) error
	// wake is an extra call to measure, which wakes the waiters or the watches. It is nil in the
	// other dimensions.
	wake func(ctx context.Context, c *cell) error
}

func dimensions() []dimension {
	return []dimension{
		{
			name:       "entries",
			sizes:      []int{1000, 100_000, 10_000_000},
			quickSizes: []int{100, 10_000},
			grow:       addEntries,
		},
		{
			name:       "sessions with a lock each",
			sizes:      []int{10, 1000, 10_000},
			quickSizes: []int{10, 100},
			grow:       addSessions,
		},
		{
			name:       "calls waiting for one lock",
			sizes:      []int{1, 100, 10_000},
			quickSizes: []int{1, 100},
			grow:       addWaiters,
			wake:       handOverLock,
		},
		{
			name:       "watches of one entry",
			sizes:      []int{1, 100, 10_000},
			quickSizes: []int{1, 100},
			grow:       addWatches,
			wake:       notifyWatches,
		},
	}
}

// cell is one node with entries in it.
type cell struct {
	node    *chubby.Node
	entries int
	wg      sync.WaitGroup

	held    *chubby.Lock      // the present grant of the lock "/wanted", for which the waiters wait
	granted chan *chubby.Lock // receives the next grant of "/wanted" from the waiter that got it

	watches     int
	events      atomic.Int64  // the number of events that all watches together have delivered
	allNotified chan struct{} // gets a value each time that all watches have delivered a write

	failed chan error // the first error of a waiter or a watch
}

// measureSizes grows a new cell to each size in turn, and returns a row of costs for each size.
func (dim dimension) measureSizes(ctx context.Context, sizes []int, d time.Duration) (rows [][]cost, err error) {
	node, err := chubby.Open(chubby.Options{
		MaxLogBytes: 1 << 40, // so that no snapshot disturbs the measurement
		Limits:      chubby.Limits{Entries: 20_000_000, Children: -1},
	})
	if err != nil {
		return nil, err
	}
	c := &cell{
		node:        node,
		granted:     make(chan *chubby.Lock),
		allNotified: make(chan struct{}, 1),
		failed:      make(chan error, 1),
	}
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		if e := node.Close(); err == nil {
			err = e
		}
		c.wg.Wait()
	}()
	if dim.name != "entries" {
		if err := addEntries(ctx, c, 0, 1000); err != nil {
			return nil, err
		}
	}
	size := 0
	for _, to := range sizes {
		if err := dim.grow(ctx, c, size, to); err != nil {
			return nil, err
		}
		size = to
		calls := []func(context.Context, *cell) error{putEntry, getEntry, lockAndUnlock, watchOnce}
		if dim.wake != nil {
			calls = append(calls, dim.wake)
		}
		var row []cost
		for _, call := range calls {
			one, err := measureCall(d, func() error { return call(ctx, c) })
			if err != nil {
				return nil, err
			}
			row = append(row, one)
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// entryPath returns the path of entry i. Each directory holds a thousand entries.
func entryPath(i int) string { return fmt.Sprintf("/many/%d/%d", i/1000, i) }

func (c *cell) randomPath() string { return entryPath(rand.IntN(c.entries)) }

var value = []byte("0123456789abcdef")

func putEntry(ctx context.Context, c *cell) error {
	_, err := c.node.Set(ctx, c.randomPath(), value)
	return err
}

func getEntry(ctx context.Context, c *cell) error {
	_, err := c.node.Get(ctx, c.randomPath())
	return err
}

func lockAndUnlock(ctx context.Context, c *cell) error {
	l, err := c.node.Lock(ctx, c.randomPath())
	if err != nil {
		return err
	}
	return l.Unlock(ctx)
}

// watchOnce starts a watch, writes the watched entry, and ends the watch after its first event.
func watchOnce(ctx context.Context, c *cell) error {
	p := c.randomPath()
	events := c.node.Watch(ctx, p, chubby.WatchOptions{})
	if _, err := c.node.Set(ctx, p, value); err != nil {
		return err
	}
	for _, err := range events {
		return err
	}
	return nil
}

// addEntries creates entries in transactions.
func addEntries(ctx context.Context, c *cell, from, to int) error {
	const batchSize = 250
	c.entries = to
	return runInBatches(from, to, batchSize, func(from, to int) error {
		var t chubby.Txn
		for i := from; i < to; i++ {
			t.Then = append(t.Then, chubby.OpSet(entryPath(i), value))
		}
		_, err := c.node.Txn(ctx, t)
		return err
	})
}

func addSessions(ctx context.Context, c *cell, from, to int) error {
	return runInBatches(from, to, 1, func(i, _ int) error {
		s, err := c.node.NewSession(ctx, chubby.SessionOptions{})
		if err == nil {
			_, err = s.Lock(ctx, fmt.Sprintf("/held/%d", i))
		}
		return err
	})
}

// addWaiters starts calls that wait for one lock. When a waiter gets the lock, it passes the grant
// to handOverLock and waits again at once.
func addWaiters(ctx context.Context, c *cell, from, to int) (err error) {
	if c.held == nil {
		c.held, err = c.node.Lock(ctx, "/wanted")
		if err != nil {
			return err
		}
	}
	wait := func() {
		for {
			l, err := c.node.Lock(ctx, "/wanted")
			if err != nil {
				c.reportError(err)
				return
			}
			select {
			case c.granted <- l:
			case <-ctx.Done():
				return
			}
		}
	}
	for from < to {
		batch := min(100, to-from) // the node would refuse thousands of calls at once
		for range batch {
			c.wg.Go(wait)
		}
		from += batch
		for c.node.Status().Waiters < from {
			select {
			case <-time.After(100 * time.Microsecond):
			case err := <-c.failed:
				return err
			}
		}
	}
	return nil
}

// handOverLock unlocks, and waits until the next waiter has the lock.
func handOverLock(ctx context.Context, c *cell) error {
	if err := c.held.Unlock(ctx); err != nil {
		return err
	}
	select {
	case c.held = <-c.granted:
		return nil
	case err := <-c.failed:
		return err
	}
}

func addWatches(ctx context.Context, c *cell, from, to int) error {
	c.watches = to
	for range to - from {
		events := c.node.Watch(ctx, "/watched", chubby.WatchOptions{})
		c.wg.Go(func() {
			for _, err := range events {
				if err != nil {
					c.reportError(err)
					return
				}
				if c.events.Add(1)%int64(c.watches) == 0 {
					c.allNotified <- struct{}{}
				}
			}
		})
	}
	return nil
}

// notifyWatches writes the watched entry, and waits until every watch has delivered the event.
func notifyWatches(ctx context.Context, c *cell) error {
	if _, err := c.node.Set(ctx, "/watched", value); err != nil {
		return err
	}
	select {
	case <-c.allNotified:
		return nil
	case err := <-c.failed:
		return err
	}
}

// reportError passes an error of a waiter or a watch to the measurement. It drops the error if an
// earlier error is pending.
func (c *cell) reportError(err error) {
	select {
	case c.failed <- err:
	default:
	}
}

// runInBatches splits a range into batches, calls do for each batch on one of 16 goroutines, and
// returns the first error.
func runInBatches(from, to, batchSize int, do func(from, to int) error) error {
	var next atomic.Int64
	next.Store(int64(from))
	var failed atomic.Pointer[error]
	var wg sync.WaitGroup
	for range 16 {
		wg.Go(func() {
			for failed.Load() == nil {
				from := int(next.Add(int64(batchSize))) - batchSize
				if from >= to {
					return
				}
				if err := do(from, min(from+batchSize, to)); err != nil {
					failed.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	wg.Wait()
	if err := failed.Load(); err != nil {
		return *err
	}
	return nil
}
