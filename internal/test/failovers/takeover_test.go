package failovers

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// makeLeader transfers the Raft leadership to node i.
func (c *testCell) makeLeader(i int) {
	c.t.Helper()
	if err := c.Leader().TransferLeadership(c.within(time.Minute), fmt.Sprint("n", i)); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(time.Second)
}

// newCellWithSlowTarget returns three voters that n2 leads. A write takes target on n0, and others elsewhere.
// n0 needs two writes to take over, for its term and its vote.
func newCellWithSlowTarget(t *testing.T, target, others time.Duration, opts ...func(*chubby.Options)) *testCell {
	c := newTestCell(t, 3, opts...)
	c.makeLeader(2)
	c.slowDisks(others)
	c.SlowDisk(0, target)
	c.timeWrite(2)
	time.Sleep(2 * time.Second)
	return c
}

// wantTakeover makes a write while handOver runs, and wants n0 to lead in the next term.
func (c *testCell) wantTakeover(handOver func()) {
	c.t.Helper()
	term, returned := c.term(2), make(chan struct{})
	go func() {
		defer close(returned)
		handOver()
	}()
	time.Sleep(50 * time.Millisecond) // The handover has paused the writes.
	c.timeWrite(1)
	<-returned
	if now := c.Leader().Status(); now.ID != "n0" || now.Term != term+1 {
		c.t.Errorf("%s leads after %d terms, want n0 after one", now.ID, now.Term-term)
	}
}

// A voter takes over although raft gives the transfer up before that voter has stored its vote.
func TestSlowVoterTakesOver(t *testing.T) {
	const write = 130 * time.Millisecond
	for name, s := range map[string]struct {
		others time.Duration
		opts   []func(*chubby.Options)
	}{
		"equal disks":            {others: write},
		"one slow disk":          {others: time.Millisecond},
		"short lease":            {write, []func(*chubby.Options){withShortLease}},
		"witness without a vote": {write, []func(*chubby.Options){withShortLease, new(store).option}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCellWithSlowTarget(t, write, s.others, s.opts...)
				c.wantTakeover(func() {
					if err := c.Node(2).TransferLeadership(t.Context(), "n0"); err != nil {
						t.Error(err)
					}
				})
			})
		})
	}
}

// A Raft leader among slow disks hands over, so that it can be removed.
func TestRaftLeaderIsRemovedOnSlowDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCellWithSlowTarget(t, 130*time.Millisecond, 130*time.Millisecond)
		c.wantTakeover(func() {
			if err := c.Node(1).RemoveMember(t.Context(), "n2"); err != nil {
				t.Error(err)
			}
		})
		c.wantMembers(c.Node(1).Client, 2)
	})
}

// A caller that gives up returns without waiting for the slow voter, and that voter still takes over.
func TestCancelledTransferKeepsWritesPaused(t *testing.T) {
	for _, timeout := range []time.Duration{100 * time.Millisecond, 300 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := newCellWithSlowTarget(t, 200*time.Millisecond, time.Millisecond)
			c.wantTakeover(func() {
				began := time.Now()
				err := c.Node(2).TransferLeadership(c.within(timeout), "n0")
				took := time.Since(began)
				if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, chubby.ErrUncertain) || took > 350*time.Millisecond {
					t.Errorf("with a timeout of %v, got %v after %v, want an uncertain deadline", timeout, err, took)
				}
			})
		})
	}
}

// If the target's disk hangs, writes and transfers soon work again, whether or not the caller has waited.
func TestHangingTargetPausesWritesBriefly(t *testing.T) {
	for timeout, want := range map[time.Duration]error{time.Minute: chubby.ErrConflict, 100 * time.Millisecond: chubby.ErrUncertain} {
		synctest.Test(t, func(t *testing.T) {
			c := newCellWithSlowTarget(t, 2*time.Millisecond, 2*time.Millisecond)
			c.StallDisk(0)
			began := time.Now()
			if err := c.Node(2).TransferLeadership(c.within(timeout), "n0"); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
			if c.timeWrite(2); time.Since(began) > 600*time.Millisecond {
				t.Errorf("the next write ended after %v", time.Since(began))
			}
			c.makeLeader(1)
		})
	}
}

// The Raft leader does not keep writes paused for a slow target that has crashed.
func TestCrashedTargetPausesWritesBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCellWithSlowTarget(t, 400*time.Millisecond, time.Millisecond)
		var killing sync.WaitGroup // Kill waits for the slow disk.
		defer killing.Wait()
		killing.Go(func() {
			time.Sleep(100 * time.Millisecond)
			c.Kill(0)
		})
		began := time.Now()
		if err := c.Node(2).TransferLeadership(t.Context(), "n0"); !errors.Is(err, chubby.ErrConflict) {
			t.Errorf("got %v, want ErrConflict", err)
		}
		if c.timeWrite(2); time.Since(began) > 600*time.Millisecond {
			t.Errorf("the next write ended after %v", time.Since(began))
		}
	})
}
