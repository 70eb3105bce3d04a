package contracts

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"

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
