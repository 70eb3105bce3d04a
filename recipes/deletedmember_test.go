package recipes_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// RunMember joins again each time that somebody deletes the member's key or the whole group.
func TestRunMemberRejoinsAfterDeletion(t *testing.T) {
	updateAgainAndAgain := func(ctx context.Context, m *recipes.Membership) error {
		for ctx.Err() == nil {
			if err := m.Update(context.WithoutCancel(ctx), []byte("a:80")); err != nil {
				return err
			}
			time.Sleep(100 * time.Millisecond)
		}
		return nil
	}
	for name, c := range map[string]struct {
		fn      func(context.Context, *recipes.Membership) error
		noWatch bool
	}{
		"without a function":   {},
		"its watch is refused": {noWatch: true},
		"Update notices first": {fn: updateAgainAndAgain, noWatch: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
				admin, member := cell.Node(0), cell.Node(1)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				if c.noWatch {
					member.Watch(ctx, "/other", chubby.WatchOptions{}) // the only one that the node allows
				}
				web := group(t, member)
				done := running(t, func(context.Context) error { return web.RunMember(ctx, "a", []byte("a:80"), c.fn) })
				for _, path := range []string{"/svc/web/a", "/svc", "/svc/web/a"} {
					must(t, admin.DeleteTree(ctx, path))
					time.Sleep(3 * time.Second)
					wantRunning(t, done)
					wantMembers(t, group(t, admin), "a=a:80")
				}
				stop()
				wantErr(t, <-done, context.Canceled)
			}, func(o *chubby.Options) { o.Limits.Watchers = 1 })
		})
	}
}

// After the deletion of a member's key, a lock in the member's session stays there until the function has returned.
func TestRunMemberKeepsLocksUntilFunctionReturns(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		var members sync.WaitGroup
		defer members.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var holders, grants atomic.Int32
		hold := func(ctx context.Context, m *recipes.Membership) error {
			if _, err := m.Session().Lock(ctx, "/svc/lock"); err != nil { // the end of the session releases it
				return err
			}
			grants.Add(1)
			if holders.Add(1) > 1 {
				t.Error("two functions hold the lock")
			}
			defer holders.Add(-1)
			<-ctx.Done()
			time.Sleep(2 * time.Second) // it finishes its batch
			return ctx.Err()
		}
		for i, id := range []string{"a", "b"} {
			web := group(t, cell.Node(i))
			members.Go(func() { _ = web.RunMember(ctx, id, nil, hold) })
			time.Sleep(5 * time.Second)
		}
		must(t, cell.Node(2).Delete(ctx, "/svc/web/a"))
		time.Sleep(5 * time.Second)
		wantMembers(t, group(t, cell.Node(2)), "a= b=")
		if n := grants.Load(); n != 2 {
			t.Errorf("the lock was granted %d times, want 2", n)
		}
	})
}
