package failovers

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// testCell is a cell of voters in virtual time.
type testCell struct {
	*chubbytest.Cell
	t      *testing.T
	voters int
}

// newTestCell returns a cell with round trips of 2 ms, in which every node has written.
func newTestCell(t *testing.T, voters int, opts ...func(*chubby.Options)) *testCell {
	opts = append(opts, func(o *chubby.Options) { o.Logger = slog.New(slog.DiscardHandler) })
	c := &testCell{Cell: chubbytest.NewCell(t, voters, opts...), t: t, voters: voters}
	t.Cleanup(func() { // A healthy cell closes sooner.
		c.slowDisks(0)
		c.Delay(0, 0)
		c.Heal()
	})
	c.Leader()
	c.Delay(time.Millisecond, time.Millisecond)
	for i := range voters {
		c.timeWrite(i)
	}
	time.Sleep(time.Second) // The followers catch up.
	return c
}

// roles returns the Raft leader, and the followers in the order in which they would campaign.
func (c *testCell) roles() (leader int, followers []int) {
	leader = c.Index(c.Leader())
	for i := range c.voters {
		if i != leader {
			followers = append(followers, i)
		}
	}
	return leader, followers
}

func (c *testCell) term(i int) uint64 { return c.Node(i).Status().Term }

func (c *testCell) slowDisks(d time.Duration) {
	for i := range c.voters {
		c.SlowDisk(i, d)
	}
}

// timeWrite returns how long a write on node i takes, and fails the test if the write fails.
func (c *testCell) timeWrite(i int) time.Duration {
	c.t.Helper()
	began, ctx := time.Now(), c.within(2*time.Minute)
	_, err := c.Node(i).Set(ctx, "/a", nil)
	if errors.Is(err, chubby.ErrSessionExpired) { // A slow failover can outlast the node's session.
		_, err = c.Node(i).Set(ctx, "/a", nil)
	}
	if err != nil {
		c.t.Fatalf("a write on node %d, in term %d: %v", i, c.term(i), err)
	}
	return time.Since(began)
}

func (c *testCell) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), d)
	c.t.Cleanup(cancel)
	return ctx
}
