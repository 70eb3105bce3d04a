package recipes_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

// A semaphore with more workers than permits keeps most permits in use, and starves no worker.
func TestSemaphoreQueueKeepsPermitsInUse(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, workers := range []int{24, 80} {
		t.Run(strconv.Itoa(workers)+" workers", func(t *testing.T) {
			inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
				const permits, work, measured = 20, 100 * time.Millisecond, 1500 * time.Millisecond
				cell.Leader()
				clients := []*chubby.Client{cell.Node(0).Client, cell.Node(1).Client, cell.Dial()}
				cell.Delay(time.Millisecond/2, time.Millisecond)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				turns := make([]int, workers)
				var done atomic.Int64
				var wg sync.WaitGroup
				for i := range workers {
					seats, err := recipes.NewSemaphore(clients[i%len(clients)], "/svc/sem", permits)
					must(t, err)
					wg.Go(func() {
						for ; ; turns[i]++ {
							seat, err := seats.Acquire(ctx)
							if err != nil {
								return
							}
							time.Sleep(work)
							done.Add(1)
							_ = seat.Release(t.Context())
						}
					})
					time.Sleep(time.Millisecond)
				}
				time.Sleep(3 * work)
				done.Store(0)
				time.Sleep(measured)
				inUse := int(time.Duration(done.Load()) * work / measured)
				stop()
				wg.Wait()
				least, most := slices.Min(turns), slices.Max(turns)
				t.Logf("%d of %d permits in use, %d to %d turns for each worker", inUse, permits, least, most)
				if inUse < permits*6/10 || least*3 < most {
					t.Error("permits stay idle, or some workers get few turns")
				}
			})
		})
	}
}

// When several permits become free at once, the first calls in the queue get them at once, and no later call does.
func TestSemaphoreQueueServesFirstCallsTogether(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		const permits, batch = 16, 8
		held := acquireAll(t, semaphore(t, cell.Node(0), permits), permits)
		var queue []<-chan *recipes.Permit
		for i := range 3 * batch {
			queue = append(queue, acquiring(t, semaphore(t, cell.Node(i%2), permits)))
		}
		cell.Delay(time.Millisecond, time.Millisecond)
		for len(queue) > 0 {
			releaseAll(t, held[:batch])
			_, err := semaphore(t, cell.Node(2), permits).TryAcquire(t.Context())
			wantErr(t, err, chubby.ErrLockHeld)
			began := time.Now()
			held = held[batch:]
			for _, got := range queue[:batch] {
				held = append(held, <-got)
			}
			if took := time.Since(began); took > 100*time.Millisecond {
				t.Errorf("%d calls took %v to get the free permits", batch, took)
			}
			time.Sleep(time.Second)
			queue = queue[batch:]
			for i, got := range queue {
				if len(got) > 0 {
					t.Fatalf("call %d of the rest of the queue has a permit", i)
				}
			}
		}
		releaseAll(t, held)
		time.Sleep(time.Second)
		for _, n := range cell.Nodes() {
			if s := n.Status(); s.Locks != 0 || s.Watchers != 0 {
				t.Errorf("left behind: %d locks, %d watches", s.Locks, s.Watchers)
			}
		}
	})
}

// A call leaves a permit for each call before it in the queue, however slow that call is.
func TestSemaphoreQueueLeavesPermitsForEarlierCalls(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		const permits = 3
		held := acquireAll(t, semaphore(t, cell.Node(0), permits), permits)
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		head, err := cell.Node(1).Lock(ctx, "/svc/sem")
		must(t, err)
		second := running(t, func(context.Context) error { _, err := cell.Node(1).Lock(ctx, "/svc/sem"); return err })
		time.Sleep(time.Second)
		third := acquiring(t, semaphore(t, cell.Node(1), permits))
		fourth := acquiring(t, semaphore(t, cell.Node(2), permits))

		releaseAll(t, held[:2])
		time.Sleep(2 * time.Second)
		if len(third) > 0 || len(fourth) > 0 {
			t.Fatal("a call took a permit that the two calls before it need")
		}
		releaseAll(t, held[2:])
		time.Sleep(2 * time.Second)
		if len(third) == 0 || len(fourth) > 0 {
			t.Fatalf("one permit is spare: the third call got %d, and the fourth %d", len(third), len(fourth))
		}
		leave()
		wantErr(t, <-second, context.Canceled)
		time.Sleep(2 * time.Second)
		if len(fourth) == 0 {
			t.Error("the fourth call did not get the permit of the call that has left")
		}
		must(t, head.Unlock(t.Context()))
	})
}

// A permit under a lock-delay is not free, so the second call in the queue leaves the only free permit to the head.
func TestSemaphoreQueueCountsDelayedPermitAsTaken(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, holder := within(t, 2*time.Minute), cell.Dial()
		l, err := holder.Lock(ctx, "/svc/sem/permit/0", chubby.LockDelay(time.Minute))
		must(t, err)
		cell.CrashClient(holder)
		awaitCondition(t, "the lock-delay begins", func() bool {
			info, err := cell.Node(0).LockInfo(ctx, l.Path())
			return err == nil && info.Delayed
		})
		_, err = cell.Node(0).Lock(ctx, "/svc/sem")
		must(t, err)
		_, err = semaphore(t, cell.Node(1), 2).Acquire(within(t, 5*time.Second))
		wantErr(t, err, context.DeadlineExceeded)
	})
}

// A crowd that shares a Semaphore needs few watches, and uses the spare permit behind a head that never moves.
func TestSemaphoreQueueServesCrowdWithFewWatches(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		const permits, jobs = 2, 40
		node, ctx := cell.Leader(), within(t, time.Minute)
		seats := semaphore(t, node, permits)
		held := acquireAll(t, seats, permits)
		_, err := node.Lock(ctx, "/svc/sem")
		must(t, err)
		var wg sync.WaitGroup
		defer wg.Wait()
		for range jobs {
			wg.Go(func() {
				seat, err := seats.Acquire(ctx)
				if err == nil {
					err = seat.Release(ctx)
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		awaitCondition(t, "all jobs wait", func() bool {
			queue, err := node.LockInfo(ctx, "/svc/sem")
			return err == nil && queue.Waiters == jobs
		})
		synctest.Wait()
		if got := node.Status().Watchers; got > permits {
			t.Errorf("%d waiting calls have %d watches, want at most %d", jobs, got, permits)
		}
		releaseAll(t, held)
	})
}

func acquireAll(t *testing.T, s *recipes.Semaphore, permits int) (held []*recipes.Permit) {
	t.Helper()
	for range permits {
		held = append(held, acquire(t, s))
	}
	return held
}

func releaseAll(t *testing.T, held []*recipes.Permit) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, p := range held {
		wg.Go(func() {
			if err := p.Release(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
}
