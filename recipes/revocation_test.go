package recipes_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// guard turns the lists on, and gives everybody all rights.
func guard(t *testing.T, admin *chubby.Node) {
	t.Helper()
	_, err := admin.SetACL(t.Context(), "/", chubby.ACLNames{Read: "readers", Write: "writers", ChangeACL: "writers"})
	must(t, err)
	_, err = admin.Txn(t.Context(), chubby.Txn{Then: []chubby.Op{
		chubby.OpSet("/acl/readers", []byte("*")), chubby.OpSet("/acl/writers", []byte("*")),
	}})
	must(t, err)
}

// setList writes a list, and gives the recipes some seconds to react.
func setList(t *testing.T, admin *chubby.Node, list, principals string) {
	t.Helper()
	_, err := admin.Set(t.Context(), "/acl/"+list, []byte(principals))
	must(t, err)
	time.Sleep(3 * time.Second)
}

// A recipe that has begun outlasts a withdrawal of its right to read, and then learns what has changed meanwhile.
func TestRecipesReadAgainWhenRightReturns(t *testing.T) {
	// Each case returns a call that waits on reader, and the change by admin that it waits for.
	type start func(t *testing.T, admin, reader *chubby.Node) (wait func(context.Context) error, change func())
	for name, start := range map[string]start{
		"Group.Watch": func(t *testing.T, admin, reader *chubby.Node) (func(context.Context) error, func()) {
			return func(ctx context.Context) error {
				for members, err := range group(t, reader).Watch(ctx) {
					if err != nil || len(members) == 1 {
						return err
					}
				}
				return nil
			}, func() { join(t, group(t, admin), "a", "") }
		},
		"Barrier.Wait": func(t *testing.T, admin, reader *chubby.Node) (func(context.Context) error, func()) {
			hold, err := barrier(t, admin).Hold(t.Context())
			must(t, err)
			return barrier(t, reader).Wait, func() { must(t, hold.Open(t.Context())) }
		},
		"CountDownLatch.Wait": func(t *testing.T, admin, reader *chubby.Node) (func(context.Context) error, func()) {
			return latch(t, reader, 1).Wait, func() { must(t, latch(t, admin, 1).CountDown(t.Context(), "a")) }
		},
		"DoubleBarrier.Enter": func(t *testing.T, admin, reader *chubby.Node) (func(context.Context) error, func()) {
			return func(ctx context.Context) error { _, err := double(t, reader, 2).Enter(ctx); return err },
				func() { enter(t, double(t, admin, 2)).wait(t) }
		},
		"Semaphore.Acquire as the head": func(t *testing.T, admin, reader *chubby.Node) (func(context.Context) error, func()) {
			p := acquire(t, semaphore(t, admin, 1))
			return func(ctx context.Context) error { _, err := semaphore(t, reader, 1).Acquire(ctx); return err },
				func() { must(t, p.Release(t.Context())) }
		},
		"Semaphore.Acquire behind the head": func(t *testing.T, admin, reader *chubby.Node) (func(context.Context) error, func()) {
			head, err := admin.Lock(t.Context(), "/svc/sem")
			must(t, err)
			return func(ctx context.Context) error { _, err := semaphore(t, reader, 1).Acquire(ctx); return err },
				func() { must(t, head.Unlock(t.Context())) }
		},
		"Shards.Watch": func(t *testing.T, admin, reader *chubby.Node) (func(context.Context) error, func()) {
			return func(ctx context.Context) error {
				for owners, err := range mustShards(t, reader.Client, 1).Watch(ctx) {
					if err != nil || len(owners) > 0 {
						return err
					}
				}
				return nil
			}, func() { runInstance(t, admin, "a", newFloor(t)) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
				admin := cell.Node(0)
				guard(t, admin)
				wait, change := start(t, admin, cell.Node(1))
				done := running(t, wait)
				setList(t, admin, "readers", "n0")
				change()
				time.Sleep(3 * time.Second)
				wantRunning(t, done)
				setList(t, admin, "readers", "*")
				must(t, <-done)
			})
		})
	}
}

// runInstance runs an instance of Shards with two parts until the test ends.
func runInstance(t *testing.T, n *chubby.Node, id string, f *floor) <-chan error {
	shards := mustShards(t, n.Client, 2)
	ended := make(chan struct{})
	t.Cleanup(func() { <-ended })
	return running(t, func(context.Context) error {
		defer close(ended)
		return shards.Run(t.Context(), recipes.Instance{ID: id}, f.work(id))
	})
}

// An instance of Shards keeps running while it may not read, and then plans for an instance that has joined meanwhile.
func TestShardsRunOutlastsWithdrawnRight(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		admin, f := cell.Node(0), newFloor(t)
		guard(t, admin)
		planner := runInstance(t, cell.Node(1), "a", f)
		awaitCondition(t, "the first plan is followed", func() bool { return f.runs() == 2 })
		setList(t, admin, "readers", "n0")
		plan, err := admin.Get(t.Context(), "/work/plan")
		must(t, err)
		_, err = admin.Set(t.Context(), plan.Path, plan.Data)
		must(t, err)
		second := runInstance(t, admin, "b", f)
		setList(t, admin, "readers", "*")
		time.Sleep(3 * time.Second)
		wantRunning(t, planner, second)
		even(t, f.settled(mustShards(t, admin.Client, 2), 2), 2, 2)
	})
}

// A Watcher calls back once when its right to read returns, and not before.
func TestWatcherCallsBackWhenRightReturns(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		admin := cell.Node(0)
		guard(t, admin)
		w, err := recipes.NewWatcher(cell.Dial(), "/policy")
		must(t, err)
		defer w.Close()
		var calls atomic.Int32
		must(t, w.SetUpdateCallback(func(string) { calls.Add(1) }))
		setList(t, admin, "readers", "n0")
		_, err = admin.Set(t.Context(), "/policy", nil)
		must(t, err)
		time.Sleep(3 * time.Second)
		before := calls.Load()
		setList(t, admin, "readers", "*")
		if after := calls.Load(); before != 0 || after != 1 {
			t.Errorf("%d calls without the right and %d in all, want 0 and 1", before, after)
		}
	})
}

// A call of Acquire that may no longer take a permit returns ErrPermission, so that it does not block the queue.
func TestSemaphoreWaiterEndsWithoutRightToWrite(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		admin := cell.Node(0)
		guard(t, admin)
		p := acquire(t, semaphore(t, admin, 1))
		done := running(t, func(ctx context.Context) error { _, err := semaphore(t, cell.Node(1), 1).Acquire(ctx); return err })
		setList(t, admin, "writers", "n0")
		must(t, p.Release(t.Context()))
		time.Sleep(time.Second)
		idle(t, admin.Client, "/svc/sem")
		wantErr(t, <-done, chubby.ErrPermission)
	})
}
