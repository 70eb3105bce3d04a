package recipes_test

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

// runTwoInstances runs four parts until the test ends: instance a, the planner, on a node, and instance
// b on a remote client. The work on a part takes drain to stop.
func runTwoInstances(t *testing.T, cell *chubbytest.Cell, node int, drain time.Duration) *floor {
	f := newFloor(t)
	start := func(id string, client *chubby.Client) {
		shards := mustShards(t, client, 4)
		work := func(ctx context.Context, part string, s chubby.Sequencer) error {
			late, stop := context.WithCancel(context.Background())
			defer stop()
			context.AfterFunc(ctx, func() { time.AfterFunc(drain, stop) })
			return f.work(id)(late, part, s)
		}
		done := running(t, func(context.Context) error { return shards.Run(t.Context(), recipes.Instance{ID: id}, work) })
		t.Cleanup(func() { wantErr(t, <-done, context.Canceled) })
	}
	start("a", cell.Node(node).Client)
	start("b", cell.Dial())
	time.Sleep(drain + 5*time.Second)
	return f
}

// An instance whose file is deleted gets parts again, and no part runs twice while the old work stops.
func TestShardsRejoinAfterDeletion(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		const drain = 3 * time.Second
		admin := cell.Leader().Client
		f := runTwoInstances(t, cell, 0, drain)
		for _, path := range []string{"/work/instances/a", "/work/instances/b", "/work/instances"} {
			must(t, admin.DeleteTree(t.Context(), path))
			time.Sleep(2*drain + 5*time.Second)
			even(t, f.settled(mustShards(t, admin, 4), 4), 2, 4)
		}
	})
}

// Instances do not take the restart of a member for the deletion of their files.
func TestShardsKeepPartsWhileMembersRestart(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Index(cell.Leader())
		stays, follower := others(leader)
		f := runTwoInstances(t, cell, stays, 0)
		before := f.runs()
		for _, i := range []int{leader, follower} {
			cell.Stop(i)
			time.Sleep(3 * time.Second)
			cell.Restart(i)
			time.Sleep(10 * time.Second)
		}
		if n := f.runs() - before; n != 0 {
			t.Errorf("%d parts have restarted, want 0", n)
		}
		even(t, f.settled(mustShards(t, cell.Node(stays).Client, 4), 4), 2, 4)
	}, func(o *chubby.Options) { o.SessionLease = time.Minute }) // No Raft election outlasts this lease.
}
