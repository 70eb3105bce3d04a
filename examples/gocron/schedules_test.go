package main

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

const (
	day  = 24 * time.Hour
	week = 7 * day
)

// service is the processes of one program, which all schedule the job "report". Its cell runs only
// while a process asks for the job or runs it, because weeks of heartbeats would take minutes.
type service struct {
	t     *testing.T
	apart time.Duration // the last argument of NewLocker
	cell  *chubbytest.Cell
	turn  chan struct{} // full while the cell runs

	mu   sync.Mutex
	runs []string // the day of each run
}

func newService(t *testing.T, apart time.Duration) *service {
	cell := chubbytest.NewCell(t, 1)
	cell.Leader()
	cell.Stop(0)
	return &service{t: t, apart: apart, cell: cell, turn: make(chan struct{}, 1)}
}

// Lock starts the cell, and asks a recipes.Locker for the job.
func (s *service) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	s.turn <- struct{}{}
	s.cell.Restart(0)
	once, err := recipes.NewLocker[gocron.Lock](s.cell.Leader().Client, "/jobs", s.apart)
	if err == nil {
		_, err = once.Lock(ctx, job)
	}
	if err != nil && !errors.Is(err, recipes.ErrRanBefore) {
		s.t.Error(err)
	}
	if err != nil {
		return nil, errors.Join(err, s.Unlock(ctx))
	}
	return s, nil
}

// Unlock stops the cell, which releases the job's lock.
func (s *service) Unlock(context.Context) error {
	s.cell.Stop(0)
	<-s.turn
	return nil
}

// start starts the scheduler of one process.
func (s *service) start(schedule gocron.JobDefinition, opts ...gocron.SchedulerOption) gocron.Scheduler {
	scheduler, err := gocron.NewScheduler(append(opts, gocron.WithLocation(time.UTC))...)
	must(s.t, err)
	s.t.Cleanup(func() { must(s.t, scheduler.Shutdown()) })
	report := gocron.NewTask(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.runs = append(s.runs, time.Now().UTC().Format("Jan 2"))
	})
	_, err = scheduler.NewJob(schedule, report, gocron.WithName("report"), gocron.WithDistributedJobLocker(s))
	must(s.t, err)
	scheduler.Start()
	return scheduler
}

func (s *service) wantRuns(want []string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.runs, want) {
		s.t.Errorf("got runs on %q, want %q", s.runs, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func at(hour uint) gocron.AtTimes { return gocron.NewAtTimes(gocron.NewAtTime(hour, 0, 0)) }

// After a process has restarted in the other week, a job for every second Friday keeps its interval
// only if the Locker has 90 % of that interval.
func TestJobOfEverySecondWeekSurvivesRestart(t *testing.T) {
	for name, c := range map[string]struct {
		apart time.Duration
		want  []string
	}{
		"nine tenths of the interval": {2 * week * 9 / 10, []string{"Jan 14", "Jan 28"}},
		"two hours are too short":     {2 * time.Hour, []string{"Jan 14", "Jan 21", "Jan 28"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // Virtual time begins on Saturday, January 1.
				s := newService(t, c.apart)
				schedule := gocron.WeeklyJob(2, gocron.NewWeekdays(time.Friday), at(9))
				s.start(schedule)
				restarted := s.start(schedule)
				time.Sleep(week)
				must(t, restarted.StopJobs())
				s.start(schedule)
				time.Sleep(3 * week)
				s.wantRuns(c.want)
			})
		})
	}
}

// A daily job that waits in one process's queue under LimitModeWait runs once a day only if the
// Locker's time exceeds that wait.
func TestDailyJobRunsOnceUnderLimitModeWait(t *testing.T) {
	for name, c := range map[string]struct {
		apart time.Duration
		want  []string
	}{
		"just above the wait":     {3*time.Hour + 5*time.Minute, []string{"Jan 1", "Jan 2"}},
		"two hours are too short": {2 * time.Hour, []string{"Jan 1", "Jan 1", "Jan 2", "Jan 2"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newService(t, c.apart)
				schedule, limit := gocron.DailyJob(1, at(9)), gocron.WithLimitConcurrentJobs(1, gocron.LimitModeWait)
				s.start(schedule, limit)
				// In the second process, a backup from 8:00 to 12:00 delays the report by three hours.
				backup := gocron.NewTask(func() { time.Sleep(4 * time.Hour) })
				_, err := s.start(schedule, limit).NewJob(gocron.DailyJob(1, at(8)), backup)
				must(t, err)
				time.Sleep(2 * day)
				s.wantRuns(c.want)
			})
		})
	}
}

// A scheduler with an Elector ignores a job's Locker, so the leader repeats a job that a second
// scheduler runs only once.
func TestSchedulerWithElectorIgnoresLocker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		elector, err := recipes.NewElector(chubbytest.NewCell(t, 1).Leader().Client, "/leader", nil)
		must(t, err)
		defer elector.Close()
		schedule := gocron.DurationJob(10 * time.Second)
		beside, separate := newService(t, time.Hour), newService(t, time.Hour)
		beside.start(schedule, gocron.WithDistributedElector(elector))
		separate.start(schedule)
		time.Sleep(25 * time.Second)
		beside.wantRuns([]string{"Jan 1", "Jan 1"})
		separate.wantRuns([]string{"Jan 1"})
	})
}
