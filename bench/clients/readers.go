//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
)

const (
	treeGroups   = 5      // the directories at the top of the tree
	keysPerGroup = 20_000 // also the number of ephemeral keys, and of locks
	keysPerTxn   = 50

	maxWriteTime   = 2 * time.Second // a slower write fails the run
	readersTimeout = 10 * time.Minute
)

// readers is a crowd of remote clients that all read the same large amount at the same time.
type readers struct {
	nodes   []*process
	writer  *chubby.Client
	owner   *chubby.Client // its session has the ephemeral keys and the locks
	clients []*chubby.Client
	seen    []atomic.Uint64 // the newest revision that each client's loop has seen; empty without loops
	term    uint64          // Raft's term after the last step
	harmed  bool            // a step has cost a lock, caused an election, or stalled a write
}

// readersStep is one line of the output.
type readersStep struct {
	name string
	run  func() error
}

// measureReaders prints how much the cell suffers while all clients use the call that -readers names.
func (d *driver) measureReaders() error {
	ctx, cancel := context.WithTimeout(context.Background(), readersTimeout)
	defer cancel()
	var clients []*chubby.Client
	for range d.clients + 2 {
		c, err := chubby.Dial(ctx, chubby.DialOptions{Addrs: d.addrs})
		if err != nil {
			return err
		}
		defer c.Close()
		clients = append(clients, c)
	}
	r := &readers{nodes: d.nodes, writer: clients[0], owner: clients[1], clients: clients[2:]}
	for _, n := range d.nodes {
		if err := n.ask("start probe", &r.term); err != nil {
			return err
		}
	}
	switch d.readers {
	case "watch":
		return r.measureLoops(ctx, followEvents)
	case "tree":
		return r.measureLoops(ctx, followTree)
	case "list":
		return r.measureLists(ctx)
	}
	return fmt.Errorf("-readers is %q; use watch, tree or list", d.readers)
}

// follower follows /t, and stores each revision that it sees. It calls started once it can miss nothing.
type follower func(ctx context.Context, c *chubby.Client, seen *atomic.Uint64, started func()) error

func followEvents(ctx context.Context, c *chubby.Client, seen *atomic.Uint64, started func()) error {
	events := c.Watch(ctx, "/t", chubby.WatchOptions{Recursive: true})
	started()
	for e, err := range events {
		if err != nil {
			return err
		}
		seen.Store(e.Revision)
	}
	return nil
}

func followTree(ctx context.Context, c *chubby.Client, seen *atomic.Uint64, started func()) error {
	started()
	for tree, err := range c.ObserveTree(ctx, "/t") {
		if err != nil {
			return err
		}
		seen.Store(tree.Revision)
	}
	return nil
}

// measureLoops changes a large tree that all clients follow.
func (r *readers) measureLoops(ctx context.Context, follow follower) error {
	session, err := r.owner.Session(ctx)
	if err != nil {
		return err
	}
	var loops sync.WaitGroup
	defer loops.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	startLoops := func() error {
		r.seen = make([]atomic.Uint64, len(r.clients))
		var starting sync.WaitGroup
		starting.Add(len(r.clients))
		for i, c := range r.clients {
			loops.Go(func() { stop(follow(ctx, c, &r.seen[i], starting.Done)) })
		}
		starting.Wait()
		return nil
	}
	return r.runSteps(ctx, []readersStep{
		{"create 100,000 keys", func() error { return createKeys(ctx, r.owner, treeGroups) }},
		{"all clients start", startLoops},
		{"one change", func() error { return nil }}, // Each step ends with a write.
		{"delete 20,000 keys", func() error { return r.writer.DeleteTree(ctx, "/t/g1") }},
		{"end session of 20,000", func() error { return r.endSession(ctx, session) }},
	})
}

// endSession closes the session, and waits until the cell has deleted its keys, which it does in steps.
func (r *readers) endSession(ctx context.Context, session *chubby.Session) error {
	if err := session.Close(ctx); err != nil {
		return err
	}
	for {
		dir, err := r.writer.Stat(ctx, "/t/g0")
		if err != nil || dir.Children == 0 {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// measureLists has all clients list a large directory, and then many locks.
func (r *readers) measureLists(ctx context.Context) error {
	session, err := r.owner.Session(ctx)
	if err != nil {
		return err
	}
	takeLock := func(i int) error {
		_, err := session.Lock(ctx, fmt.Sprint("/locks/", i))
		return err
	}
	listKeys := func(c *chubby.Client) error {
		_, err := c.List(ctx, "/t/g0")
		return err
	}
	listLocks := func(c *chubby.Client) error {
		for _, err := range c.Locks(ctx, "/locks") {
			if err != nil {
				return err
			}
		}
		return nil
	}
	return r.runSteps(ctx, []readersStep{
		{"create 20,000 keys", func() error { return createKeys(ctx, r.owner, 1) }},
		{"List", func() error { return r.callOnAll(listKeys) }},
		{"take 20,000 locks", func() error { return eachIndex(keysPerGroup, takeLock) }},
		{"Locks", func() error { return r.callOnAll(listLocks) }},
	})
}

// createKeys fills the directories /t/g0, /t/g1 and so on. The keys in the first one are ephemeral.
func createKeys(ctx context.Context, c *chubby.Client, groups int) error {
	return eachIndex(groups*keysPerGroup/keysPerTxn, func(txn int) error {
		var ops []chubby.Op
		for key := txn * keysPerTxn; len(ops) < keysPerTxn; key++ {
			group := key / keysPerGroup
			path := fmt.Sprintf("/t/g%d/f%d", group, key)
			ops = append(ops, chubby.OpCreate(path, make([]byte, 100), chubby.CreateOptions{Ephemeral: group == 0}))
		}
		_, err := c.Txn(ctx, chubby.Txn{Then: ops})
		return err
	})
}

// callOnAll makes a call on all clients at the same time.
func (r *readers) callOnAll(call func(*chubby.Client) error) error {
	errs := make([]error, len(r.clients))
	var calls sync.WaitGroup
	for i, c := range r.clients {
		calls.Go(func() { errs[i] = call(c) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

func (r *readers) runSteps(ctx context.Context, steps []readersStep) error {
	for _, step := range steps {
		began := time.Now()
		if err := errors.Join(step.run(), r.awaitLoops(ctx)); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		if err := r.printHarm(step.name, time.Since(began)); err != nil {
			return err
		}
	}
	if r.harmed {
		return fmt.Errorf("a lock was lost, there was an election, or a write took over %v", maxWriteTime)
	}
	return nil
}

// awaitLoops writes a key, and waits until all loops have seen it.
func (r *readers) awaitLoops(ctx context.Context) error {
	mark, err := r.writer.Set(ctx, "/t/mark", nil)
	if err != nil {
		return err
	}
	for i := range r.seen {
		for r.seen[i].Load() < mark.Revision && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
	}
	return context.Cause(ctx)
}

// printHarm prints the worst of what the members' probes have seen since the last step.
func (r *readers) printHarm(step string, took time.Duration) error {
	time.Sleep(maxWriteTime) // lets a stalled write finish, so that it counts for this step
	var worst probeReport
	for _, n := range r.nodes {
		var p probeReport
		if err := n.ask("read probe", &p.lostLocks, &p.slowestWrite, &p.term, &p.peakMegabytes); err != nil {
			return err
		}
		worst.lostLocks += p.lostLocks
		worst.slowestWrite = max(worst.slowestWrite, p.slowestWrite)
		worst.term = max(worst.term, p.term)
		worst.peakMegabytes = max(worst.peakMegabytes, p.peakMegabytes)
	}
	fmt.Printf("%-22s %5.1f s, %d locks lost, %d elections, slowest write %d ms, peak of a member %d MB\n",
		step, took.Seconds(), worst.lostLocks, worst.term-r.term, worst.slowestWrite.Milliseconds(), worst.peakMegabytes)
	r.harmed = r.harmed || worst.lostLocks > 0 || worst.term != r.term || worst.slowestWrite > maxWriteTime
	r.term = worst.term
	return nil
}
