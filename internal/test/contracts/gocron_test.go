package contracts

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

var (
	_ gocron.Elector = (*recipes.Elector)(nil)
	_ gocron.Locker  = (*recipes.Locker[gocron.Lock])(nil)
)

const interval = time.Minute

// schedule runs three schedulers with the same job for 20 intervals, and returns the times at which
// the job ran. The schedulers start at different times, as in a rolling update, and one dies
// halfway through.
func schedule(t *testing.T, cell *chubbytest.Cell, option func(i int) gocron.JobOption, scheduler func(i int) gocron.SchedulerOption) (runs []time.Time) {
	t.Helper()
	var mu sync.Mutex
	var all []gocron.Scheduler
	for i := range 3 {
		var of []gocron.SchedulerOption
		if scheduler != nil {
			of = append(of, scheduler(i))
		}
		s, err := gocron.NewScheduler(of...)
		if err != nil {
			t.Fatal(err)
		}
		opts := []gocron.JobOption{gocron.WithName("a/b report")}
		if option != nil {
			opts = append(opts, option(i))
		}
		task := gocron.NewTask(func() {
			mu.Lock()
			defer mu.Unlock()
			runs = append(runs, time.Now())
		})
		if _, err := s.NewJob(gocron.DurationJob(interval), task, opts...); err != nil {
			t.Fatal(err)
		}
		s.Start()
		all = append(all, s)
		time.Sleep(interval / 3)
	}
	time.Sleep(10 * interval)
	first := cell.Index(cell.Leader())
	cell.Crash(first)
	if err := all[first].Shutdown(); err != nil && !errors.Is(err, gocron.ErrStopSchedulerTimedOut) {
		t.Error(err)
	}
	time.Sleep(10 * interval)
	for i, s := range all {
		if i != first {
			if err := s.Shutdown(); err != nil {
				t.Error(err)
			}
		}
	}
	mu.Lock()
	defer mu.Unlock()
	return runs
}

// check requires about one run per interval, allowing for the runs that a crash costs. The
// parameter close is how many pairs of runs may be less than half an interval apart.
func check(t *testing.T, runs []time.Time, close int) {
	t.Helper()
	for i := 1; i < len(runs); i++ {
		if apart := runs[i].Sub(runs[i-1]); apart < interval/2 {
			if close--; close < 0 {
				t.Errorf("runs %d and %d are %v apart", i-1, i, apart)
			}
		}
	}
	if len(runs) < 16 || len(runs) > 22 {
		t.Errorf("%d runs in 20 intervals", len(runs))
	}
}

// Three gocron schedulers that share a recipes.Locker run a job once per interval.
func TestGocronLockerRunsJobOncePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		cell.Leader()
		check(t, schedule(t, cell, func(i int) gocron.JobOption {
			once, err := recipes.NewLocker[gocron.Lock](cell.Node(i).Client, "/jobs", interval*9/10)
			if err != nil {
				t.Fatal(err)
			}
			return gocron.WithDistributedJobLocker(once)
		}, nil), 0)
	})
}

// When three replicas schedule the same periodic job with the gocron library, chubby's leader
// election makes the job run once per interval, not three times.
func TestGocronElectorRunsJobOnlyOnLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		cell.Leader()
		check(t, schedule(t, cell, nil, func(i int) gocron.SchedulerOption {
			e, err := recipes.NewElector(cell.Node(i).Client, "/jobs/leader", nil)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { e.Close() })
			return gocron.WithDistributedElector(e)
		}), 1) // one run may come early, because the next leader's scheduler has its own timing
	})
}

// addLockedJob runs the lines in the documentation of recipes.Locker that pass the Locker to gocron.
func addLockedJob(t *testing.T, node *chubby.Node, scheduler gocron.Scheduler, report func(context.Context) error) error {
	task := gocron.NewTask(report)
	once, err := recipes.NewLocker[gocron.Lock](node.Client, "/jobs", 9*time.Minute)
	if err != nil {
		t.Error(err)
	}
	_, err = scheduler.NewJob(gocron.DurationJob(10*time.Minute), task,
		gocron.WithName("report"), gocron.WithDistributedJobLocker(once))
	return err
}

// addRunJob runs the lines in the documentation of recipes.Locker that call Run inside the task.
func addRunJob(t *testing.T, node *chubby.Node, scheduler gocron.Scheduler, report func(context.Context) error) error {
	once, err := recipes.NewLocker[*chubby.Lock](node.Client, "/jobs", 9*time.Minute)
	if err != nil {
		t.Error(err)
	}
	task := gocron.NewTask(func(ctx context.Context) error {
		_, err := once.Run(ctx, "report", report) // report must return when its context ends
		return err
	})
	_, err = scheduler.NewJob(gocron.DurationJob(10*time.Minute), task)
	return err
}

// A gocron task that has lost its lock overlaps with the next run, unless the task calls Locker.Run.
func TestGocronTaskStopsAfterLostLockOnlyUnderRun(t *testing.T) {
	for name, c := range map[string]struct {
		addJob  func(*testing.T, *chubby.Node, gocron.Scheduler, func(context.Context) error) error
		running int32
	}{"gocron locks": {addLockedJob, 2}, "task calls Run": {addRunJob, 1}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// Long timeouts make the idle minutes cheap.
				cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.HeartbeatTimeout, o.SessionLease = 3*time.Second, time.Minute })
				cell.Leader()
				var started, running atomic.Int32
				report := func(ctx context.Context) error {
					started.Add(1)
					running.Add(1)
					defer running.Add(-1)
					<-ctx.Done()
					return ctx.Err()
				}
				for i := range 3 {
					scheduler, err := gocron.NewScheduler()
					if err != nil {
						t.Fatal(err)
					}
					defer scheduler.Shutdown()
					if err := c.addJob(t, cell.Node(i), scheduler, report); err != nil {
						t.Fatal(err)
					}
					scheduler.Start()
					if err := scheduler.Jobs()[0].RunNow(); err != nil { // only the first scheduler gets the lock
						t.Fatal(err)
					}
					time.Sleep(10 * time.Second)
				}
				cell.Partition([]int{0})
				time.Sleep(11 * time.Minute)
				if started.Load() != 2 || running.Load() != c.running {
					t.Errorf("%d runs have started and %d are running, want 2 and %d", started.Load(), running.Load(), c.running)
				}
			})
		})
	}
}
