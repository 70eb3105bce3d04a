package recipes_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// Three schedulers with skewed clocks run a job once per interval, even if one scheduler dies.
func TestLockerRunsJobOncePerInterval(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		const interval = 30 * time.Second
		var mu sync.Mutex
		var runs []time.Time
		var schedulers sync.WaitGroup
		ctx, stop := context.WithCancel(context.Background())
		for i := range 3 {
			k, err := recipes.NewLocker[recipes.Unlocker](cell.Node(i).Client, "/jobs", interval*9/10)
			must(t, err)
			schedulers.Go(func() {
				time.Sleep(time.Duration(i) * interval / 3)
				due := time.NewTicker(interval)
				defer due.Stop()
				for {
					select {
					case <-due.C:
					case <-ctx.Done():
						return
					}
					l, err := k.Lock(ctx, "a/b report")
					if errors.Is(err, chubby.ErrLockHeld) || errors.Is(err, recipes.ErrRanBefore) || errors.Is(err, chubby.ErrClosed) || ctx.Err() != nil {
						continue
					}
					if err != nil {
						t.Error(err)
						continue
					}
					mu.Lock()
					runs = append(runs, time.Now())
					mu.Unlock()
					time.Sleep(time.Second)
					if err := l.Unlock(ctx); err != nil {
						t.Error(err)
					}
				}
			})
		}
		time.Sleep(5*interval + interval/2)
		cell.Crash(cell.Index(cell.Leader()))
		time.Sleep(5 * interval)
		stop()
		schedulers.Wait()
		for i := 1; i < len(runs); i++ {
			if apart := runs[i].Sub(runs[i-1]); apart < interval*9/10 || apart > interval*7/4 {
				t.Errorf("runs %d and %d are %v apart", i-1, i, apart)
			}
		}
		if len(runs) < 8 || len(runs) > 11 {
			t.Errorf("%d runs in 10 intervals", len(runs))
		}
	})
}

// recipes.Locker, a distributed lock for scheduled jobs, rejects invalid arguments such as an empty
// job name.
func TestLockerRejectsInvalidArguments(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Leader().Client
		type more interface {
			recipes.Unlocker
			More()
		}
		_, err := recipes.NewLocker[more](c, "/jobs", 0)
		wantErr(t, err, chubby.ErrBadOptions)
		_, err = recipes.NewLocker[recipes.Unlocker](c, "/jobs", -1)
		wantErr(t, err, chubby.ErrBadOptions)
		k, err := recipes.NewLocker[recipes.Unlocker](c, "/jobs", time.Hour)
		must(t, err)
		_, err = k.Lock(t.Context(), "")
		wantErr(t, err, chubby.ErrBadOptions)

		// The job can still run if the stored time of its last run is far in the future.
		_, err = c.Set(within(t, time.Minute), "/jobs/x", []byte("99999999999999"))
		must(t, err)
		l, err := k.Lock(within(t, time.Minute), "x")
		must(t, err)
		_, err = k.Lock(within(t, time.Minute), "x")
		wantErr(t, err, chubby.ErrLockHeld)
		must(t, l.Unlock(within(t, time.Minute)))
		_, err = k.Lock(within(t, time.Minute), "x")
		wantErr(t, err, recipes.ErrRanBefore)
		idle(t, c, "/jobs/x")
	})
}

// A cron job guarded by recipes.Locker is skipped, not postponed, if the cell has no quorum at the
// scheduled time.
func TestLockerSkipsJobWithoutQuorum(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		k, err := recipes.NewLocker[recipes.Unlocker](cell.Node(0).Client, "/jobs", 90*time.Second)
		must(t, err)
		due := time.Now()
		cell.Partition([]int{0}, []int{1}, []int{2})
		if _, err := k.Lock(t.Context(), "report"); err == nil {
			t.Error("a run without a majority")
		}
		if late := time.Since(due); late > 15*time.Second {
			t.Errorf("whether the job may run was answered after %v", late)
		}
		time.Sleep(30 * time.Second)
		cell.Heal()
		time.Sleep(time.Until(due.Add(100 * time.Second)))
		l, err := k.Lock(t.Context(), "report")
		must(t, err)
		must(t, l.Unlock(t.Context()))
	})
}

// Locker.Run, which keeps replicas from repeating a scheduled job, allows a retry after the job
// returns an error, even if the job had lost its lock.
func TestLockerRunRecordsOnlySuccessfulRuns(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		var all [2]*recipes.Locker[*chubby.Lock]
		for i := range all {
			var err error
			all[i], err = recipes.NewLocker[*chubby.Lock](cell.Node(i).Client, "/jobs", 20*time.Hour)
			must(t, err)
		}
		run := func(i int, want bool, f func(context.Context) error) error {
			t.Helper()
			ran, err := all[i].Run(t.Context(), "report", f)
			if ran != want {
				t.Errorf("process %d: ran is %v, %v", i, ran, err)
			}
			return err
		}
		broken := errors.New("no paper")
		if err := run(0, true, func(context.Context) error {
			must(t, run(1, false, nil))
			return broken
		}); err != broken {
			t.Errorf("Run = %v, want %v", err, broken)
		}
		err := run(1, true, func(ctx context.Context) error {
			cell.Partition([]int{1}, []int{0, 2})
			<-ctx.Done()
			time.Sleep(10 * time.Second)
			// Process 1 has lost the lock, but its unfinished run still keeps process 0 from running the
			// job.
			must(t, run(0, false, nil))
			cell.Heal()
			time.Sleep(10 * time.Second)
			return context.Cause(ctx)
		})
		if !errors.Is(err, chubby.ErrLockLost) {
			t.Errorf("Run = %v, want %v", err, chubby.ErrLockLost)
		}
		must(t, run(0, true, func(context.Context) error { return nil }))
		must(t, run(1, false, nil))
	})
}

// Locker.Run, which normally runs a job only once across all replicas, allows another attempt after
// the job panics.
func TestLockerRunAllowsRetryAfterPanic(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		jobs, err := recipes.NewLocker[*chubby.Lock](cell.Leader().Client, "/jobs", time.Hour)
		must(t, err)
		func() {
			defer func() {
				if got := recover(); got != "no rows" {
					t.Errorf("recovered %v", got)
				}
			}()
			_, _ = jobs.Run(t.Context(), "report", func(context.Context) error { panic("no rows") })
		}()
		for _, want := range []bool{true, false} {
			if ran, err := jobs.Run(t.Context(), "report", func(context.Context) error { return nil }); ran != want || err != nil {
				t.Errorf("ran %v, %v; want %v", ran, err, want)
			}
		}
	})
}

// A request that a partition delays until another process has begun a later run starts no extra run.
func TestLockerRefusesDelayedRequestAfterLaterRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		healthy := cell.Index(cell.Leader())
		cut, _ := others(healthy)
		const interval = 3 * time.Second
		var runs atomic.Int64
		run := func(i int) error {
			jobs, err := recipes.NewLocker[*chubby.Lock](cell.Node(i).Client, "/jobs", interval*9/10)
			if err == nil {
				_, err = jobs.Run(t.Context(), "report", func(context.Context) error { runs.Add(1); return nil })
			}
			return err
		}
		must(t, run(cut))
		time.Sleep(interval)
		cell.Partition([]int{cut})
		delayed := running(t, func(context.Context) error { return run(cut) })
		time.Sleep(interval)
		must(t, run(healthy))
		cell.Heal()
		must(t, <-delayed)
		if got := runs.Load(); got != 2 {
			t.Errorf("got %d runs, want 2", got)
		}
	})
}

// A Locker counts a run whose start is slightly in the future, but ignores a start from a clock that
// is far ahead.
func TestLockerIgnoresOnlyStartFarInFuture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := chubbytest.NewCell(t, 1).Leader().Client
		jobs, err := recipes.NewLocker[*chubby.Lock](c, "/jobs", time.Hour)
		must(t, err)
		for ahead, want := range map[time.Duration]bool{
			-61 * time.Minute: true, -59 * time.Minute: false, 59 * time.Minute: false, 61 * time.Minute: true,
		} {
			_, err := c.Set(t.Context(), "/jobs/report", strconv.AppendInt(nil, time.Now().Add(ahead).UnixMilli(), 10))
			must(t, err)
			ran, err := jobs.Run(t.Context(), "report", func(context.Context) error { return nil })
			if ran != want || err != nil {
				t.Errorf("last start %v ahead: ran %v, %v; want %v", ahead, ran, err, want)
			}
		}
	})
}
