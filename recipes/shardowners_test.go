package recipes_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// After the last instance has crashed, nobody is left to change the plan. Owners and Watch still name no owner.
func TestShardsNameNoDeadOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		client := cell.Dial()
		shards, view := mustShards(t, client, 4), mustShards(t, cell.Node(0).Client, 4)
		running(t, func(ctx context.Context) error {
			return shards.Run(ctx, recipes.Instance{ID: "a"}, func(ctx context.Context, _ string, _ chubby.Sequencer) error {
				<-ctx.Done()
				return nil
			})
		})
		time.Sleep(3 * time.Second)
		for owners, err := range view.Watch(within(t, time.Minute)) {
			if must(t, err); len(owners) == 0 {
				break
			}
			cell.CrashClient(client)
		}
		if _, err := client.Stat(within(t, time.Second), "/"); err == nil {
			t.Fatal("Watch never named the live instance")
		}
		if owners, err := view.Owners(within(t, time.Minute)); err != nil || len(owners) > 0 {
			t.Errorf("nothing runs, but Owners returns %v, %v", owners, err)
		}
	})
}
