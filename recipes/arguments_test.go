package recipes_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// NewShards refuses the names that no lock can have, and parts with other odd names run.
func TestShardsRefuseOnlyPartsThatCannotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := chubbytest.NewCell(t, 1).Leader().Client
		for _, part := range []string{".", "..", "a\x00b"} {
			_, err := recipes.NewShards(client, "/work", []string{"acme", part})
			wantErr(t, err, chubby.ErrBadPath)
		}
		parts := []string{"a\tb", "...", "ls", "<grün>", "gr\xfcn", strings.Repeat("x", 300)}
		shards, err := recipes.NewShards(client, "/work", parts)
		must(t, err)
		var starts atomic.Int32
		err = shards.Run(within(t, 5*time.Second), recipes.Instance{ID: "a"}, func(context.Context, string, chubby.Sequencer) error {
			starts.Add(1)
			return nil
		})
		wantErr(t, err, context.DeadlineExceeded)
		if got := int(starts.Load()); got != len(parts) {
			t.Errorf("%d parts have started, want %d", got, len(parts))
		}
	})
}

// The caller may reuse the slices of the value and the options as soon as NewElector has returned.
func TestElectorCopiesItsArguments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := chubbytest.NewCell(t, 1).Leader().Client
		value, opts := []byte("a:80"), []chubby.LockOption{chubby.MaxHold(time.Hour)}
		e, err := recipes.NewElector(client, "/leader", value, opts...)
		must(t, err)
		defer e.Close()
		value[0], opts[0] = 'b', chubby.MaxHold(0)
		time.Sleep(time.Second)
		must(t, e.IsLeader(t.Context()))
		must(t, e.Leadership().Resign(t.Context())) // The next campaign reads the arguments again.
		time.Sleep(5 * time.Second)
		if info, err := client.Leader(t.Context(), "/leader"); err != nil || string(info.Value) != "a:80" {
			t.Errorf("got %q and %v, want a:80", info.Value, err)
		}
	})
}

// NewElector accepts most bad arguments, so that one tenant cannot keep a service from starting, and IsLeader reports them.
func TestElectorReportsBadArgumentsLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := chubbytest.NewCell(t, 1).Dial()
		campaign := func(path string, value []byte, opts ...chubby.LockOption) error {
			e, err := recipes.NewElector(client, path, value, opts...)
			must(t, err)
			defer e.Close()
			time.Sleep(time.Second)
			return e.IsLeader(t.Context())
		}
		wantErr(t, campaign("/gr\xfcn/leader", nil), chubby.ErrBadPath)
		wantErr(t, campaign("/leader", make([]byte, 1<<20)), chubby.ErrTooLarge)
		wantErr(t, campaign("/leader", nil, chubby.MaxHold(0)), chubby.ErrBadOptions)
		must(t, client.Close())
		wantErr(t, campaign("/leader", nil), chubby.ErrClosed)
	})
}
