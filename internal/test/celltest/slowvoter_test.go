package celltest

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// writeSteadily starts a write on n every 20 ms, until the returned function is called.
func writeSteadily(n *chubby.Node) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var writers sync.WaitGroup
	writers.Go(func() {
		for ; ctx.Err() == nil; pause(ctx, 20*time.Millisecond) {
			writers.Go(func() { _, _ = n.Set(ctx, "/load", nil) }) // Only the load matters.
		}
	})
	return func() { cancel(); writers.Wait() }
}

// A new member is promoted to voter under constant writes, even if its slow disk keeps it a few
// writes behind.
func TestSlowMemberGetsVoteUnderLoad(t *testing.T) {
	t.Parallel()
	for name, expect := range map[string]int{"with disks": 0, "without disks": 3} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				defer writeSteadily(cell.Leader())()
				added := cell.Add()
				cell.SlowDisk(added, 120*time.Millisecond)
				awaitTrue(t, 20*time.Second, "the slow member votes", func() bool { return hasVote(cell.Node(0), added) })
			}, func(o *chubby.Options) { o.Expect = expect })
		})
	}
}

// With the AutoReplace option, a spare nonvoter replaces a dead voter, even if a slow disk keeps
// the spare slightly behind a steady stream of writes.
func TestSlowSpareReplacesDeadVoter(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader, dead, _ := roles(cell)
		spare := cell.Add(func(o *chubby.Options) { o.Nonvoter = true })
		awaitReady(t, cell.Node(spare))
		cell.SlowDisk(spare, 120*time.Millisecond)
		defer writeSteadily(cell.Node(leader))()
		cell.Crash(dead)
		awaitTrue(t, 20*time.Second, "the spare votes", func() bool { return hasVote(cell.Node(leader), spare) })
	}, func(o *chubby.Options) { o.AutoReplace = 2 * time.Second })
}
