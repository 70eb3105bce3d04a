package celltest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

var errDatabaseDown = errors.New("the database is down")

// startKeyHolders returns replicas without disks that have the key /kept.
func startKeyHolders(t *testing.T, n, expect int) *chubbytest.Cell {
	cell := chubbytest.NewCell(t, n, func(o *chubby.Options) { o.Expect, o.HeartbeatTimeout = expect, 500*time.Millisecond })
	mustSet(t, cell.Node(0), "/kept", "yes")
	return cell
}

// failLeader returns for how long RunLeader has held back the error of its function, which calls first.
func failLeader(ctx context.Context, t *testing.T, n *chubby.Node, path string, first ...func()) time.Duration {
	t.Helper()
	var failed time.Time
	err := n.RunLeader(ctx, path, nil, func(context.Context, *chubby.Leadership) error {
		for _, f := range first {
			f()
		}
		failed = time.Now()
		return errDatabaseDown
	})
	if !errors.Is(err, errDatabaseDown) {
		t.Errorf("got %v, want the error of the function", err)
	}
	return time.Since(failed)
}

// superviseThroughOutage runs main on each replica. When main returns, the process exits without Close, and restarts
// after 20 s. work fails during the outage, which begins after 15 s. The cell must still have its key afterwards.
func superviseThroughOutage(
	t *testing.T, cell *chubbytest.Cell, outage time.Duration, main func(ctx context.Context, i int, work func(context.Context) error),
) {
	ctx, stop := context.WithCancel(t.Context())
	var processes sync.WaitGroup
	defer processes.Wait()
	defer stop()
	begin := time.Now().Add(15 * time.Second)
	work := func(ctx context.Context) error {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			if since := time.Since(begin); since > 0 && since < outage {
				return errDatabaseDown
			}
		}
		return nil
	}
	for i := range cell.Nodes() {
		processes.Go(func() {
			for main(ctx, i, work); ctx.Err() == nil; main(ctx, i, work) {
				cell.Crash(i)
				time.Sleep(20 * time.Second)
				cell.Restart(i)
			}
		})
	}
	time.Sleep(outage + 2*time.Minute)
	wantGet(t, cell.Nodes()[0], "/kept", "yes")
}

// An outage of the database ends one leader after another, and the keys survive.
func TestFailingLeadersKeepKeys(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for _, outage := range []time.Duration{2 * time.Second, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			cell := startKeyHolders(t, 3, 3)
			superviseThroughOutage(t, cell, outage, func(ctx context.Context, i int, work func(context.Context) error) {
				_ = cell.Node(i).RunLeader(ctx, "/leader", nil, func(ctx context.Context, _ *chubby.Leadership) error { return work(ctx) })
			})
		})
	}
}

// Shards calls RunLeader while its program drains after an error, which does not make that replica an heir.
func TestFailingLeadersWithShardsKeepKeys(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for first := range 3 {
		synctest.Test(t, func(t *testing.T) {
			cell := startKeyHolders(t, 3, 3)
			for i := range 6 {
				mustSet(t, cell.Node(0), fmt.Sprint("/tenants/", i), "")
			}
			superviseThroughOutage(t, cell, 2*time.Second, func(ctx context.Context, i int, work func(context.Context) error) {
				var parts sync.WaitGroup
				defer parts.Wait()
				ctx, stop := context.WithCancel(ctx)
				defer stop()
				shards, _ := recipes.NewShardsOfDir(cell.Node(i).Client, "/shards", "/tenants")
				parts.Go(func() {
					_ = shards.Run(ctx, recipes.Instance{ID: fmt.Sprint(i)}, func(ctx context.Context, _ string, _ chubby.Sequencer) error {
						return errors.Join(chubby.ErrStepDown, work(ctx))
					})
				})
				_ = cell.Node(i).RunLeader(ctx, "/leader", nil, func(ctx context.Context, _ *chubby.Leadership) error { return work(ctx) })
				time.Sleep(time.Duration((i+first)%3*4) * time.Second)
			})
		})
	}
}

// Of replicas whose functions fail at the same moment, all but one get their errors.
func TestLeadersThatFailTogetherLeaveOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := startKeyHolders(t, 3, 3)
		cell.Delay(5*time.Millisecond, 5*time.Millisecond)
		at, ctx, held := time.Now().Add(5*time.Second), within(t, 25*time.Second), make(chan time.Duration)
		for i, n := range cell.Nodes() {
			go func() { held <- failLeader(ctx, t, n, fmt.Sprint("/leader", i), func() { time.Sleep(time.Until(at)) }) }()
		}
		if _, second, last := <-held, <-held, <-held; second > 15*time.Second || last < 20*time.Second {
			t.Errorf("the last two errors came after %v and %v, want only the last one to wait for its context", second, last)
		}
	})
}

// A replica whose program has got one error is no heir, although it holds back the error of another election.
func TestSecondFailureMakesNoHeir(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := startKeyHolders(t, 3, 3)
		failLeader(t.Context(), t, cell.Node(0), "/a")
		failLeader(t.Context(), t, cell.Node(1), "/a")
		failLeader(within(t, 5*time.Second), t, cell.Node(0), "/b", func() { cell.Partition([]int{2}) })
		cell.Heal()
		if held := failLeader(within(t, 15*time.Second), t, cell.Node(2), "/a"); held < 5*time.Second {
			t.Errorf("the last replica got its error after %v, although the other two are about to exit", held)
		}
	})
}

// The last replica returns its error when its context ends, when it is closed, and after 6 minutes.
func TestLastFailureIsHeldBackForLimitedTime(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for end, want := range map[string]time.Duration{"context": 10 * time.Second, "Close": 10 * time.Second, "limit": 6 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			cell := startKeyHolders(t, 3, 3)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			stop := map[string]func(){"context": cancel, "Close": func() { cell.Stop(0) }, "limit": func() {}}[end]
			held := failLeader(ctx, t, cell.Node(0), "/leader", func() {
				cell.Partition([]int{0})
				time.AfterFunc(10*time.Second, stop)
			})
			if held < want || held > want+10*time.Second {
				t.Errorf("%s: the error came after %v, want %v", end, held, want)
			}
			cell.Heal()
			time.Sleep(time.Minute)
		})
	}
}

// Errors are not held back in programs that call RunLeader again, or in a cell without keys.
func TestFailuresThatCostNoKeysArePrompt(t *testing.T) {
	t.Parallel()
	for _, hasKeys := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			cell := startKeyHolders(t, 3, 3)
			if !hasKeys {
				if err := cell.Node(0).Delete(t.Context(), "/kept"); err != nil {
					t.Fatal(err)
				}
			}
			ctx, stop := context.WithCancel(t.Context())
			var again sync.WaitGroup
			defer again.Wait()
			defer stop()
			for i, n := range cell.Nodes() {
				path := fmt.Sprint("/leader", i)
				if held := failLeader(ctx, t, n, path); held > time.Second {
					t.Errorf("with keys %t, replica %d got its error after %v", hasKeys, i, held)
				}
				if hasKeys {
					again.Go(func() {
						_ = n.RunLeader(ctx, path, nil, func(ctx context.Context, _ *chubby.Leadership) error { <-ctx.Done(); return nil })
					})
				}
			}
		})
	}
}

// Replicas that stop one after another by closing their sessions have not failed, so the last one does not wait either.
func TestClosedSessionIsNoFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := startKeyHolders(t, 3, 3)
		for i := range 3 {
			s, err := cell.Node(i).NewSession(t.Context(), chubby.SessionOptions{})
			if err != nil {
				t.Fatal(err)
			}
			var closer sync.WaitGroup
			var closed time.Time
			err = s.RunLeader(t.Context(), "/leader", nil, func(ctx context.Context, _ *chubby.Leadership) error {
				closed = time.Now()
				closer.Go(func() { _ = s.Close(t.Context()) })
				<-ctx.Done()
				return ctx.Err()
			})
			if held := time.Since(closed); !errors.Is(err, chubby.ErrClosed) || held > time.Second {
				t.Errorf("replica %d got %v after %v, want ErrClosed at once", i, err, held)
			}
			closer.Wait()
			cell.Stop(i)
		}
	})
}

// A replica that runs the cell alone holds its error back if the others have closed after the same error.
func TestLastReplicaAwaitsThoseThatFailed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := startKeyHolders(t, 3, 3)
		for _, i := range []int{1, 2} {
			failLeader(t.Context(), t, cell.Node(i), "/leader")
			cell.Stop(i)
		}
		time.AfterFunc(20*time.Second, func() { cell.Restart(1) })
		if held := failLeader(t.Context(), t, cell.Node(0), "/leader"); held > 30*time.Second {
			t.Errorf("the error came after %v, long after another replica had the keys", held)
		}
		if e, err := cell.Node(1).FastGet(within(t, time.Millisecond), "/kept"); string(e.Data) != "yes" {
			t.Errorf("the heir has %q, %v", e.Data, err)
		}
	})
}

// A replica that runs the cell alone gets its error at once, although Close has ended the RunLeader of the others.
func TestLoneReplicaFailsPromptly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := startKeyHolders(t, 3, 3)
		for _, i := range []int{1, 2} {
			var closing sync.WaitGroup
			err := cell.Node(i).RunLeader(t.Context(), "/leader", nil, func(ctx context.Context, _ *chubby.Leadership) error {
				closing.Go(func() { cell.Stop(i) })
				<-ctx.Done()
				return ctx.Err()
			})
			if closing.Wait(); !errors.Is(err, chubby.ErrClosed) {
				t.Errorf("got %v, want ErrClosed", err)
			}
		}
		if held := failLeader(t.Context(), t, cell.Node(0), "/leader"); held > 5*time.Second {
			t.Errorf("the error came after %v", held)
		}
	})
}
