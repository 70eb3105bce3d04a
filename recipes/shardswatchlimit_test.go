package recipes_test

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// An instance whose node has room for only one more watch uses it for the plan, and runs its parts.
func TestShardsRunWithLastFreeWatch(t *testing.T) {
	const watchers = 4
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		admin := cell.Leader().Client
		for range watchers - 1 {
			_ = cell.Node(1).Watch(t.Context(), "/other", chubby.WatchOptions{})
		}
		f := newFloor(t)
		for i, id := range []string{"a", "b"} { // a becomes the planner
			shards := mustShards(t, cell.Node(i).Client, 4)
			done := running(t, func(context.Context) error { return shards.Run(t.Context(), recipes.Instance{ID: id}, f.work(id)) })
			t.Cleanup(func() { wantErr(t, <-done, context.Canceled) })
			time.Sleep(5 * time.Second)
		}
		even(t, f.settled(mustShards(t, admin, 4), 4), 2, 4)
	}, func(o *chubby.Options) { o.Limits.Watchers = watchers })
}
