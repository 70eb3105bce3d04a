package chubbytest_test

// Each test runs a small service under the one fault that must expose its mistake. The services make one
// kind of call, or the seed chooses the kind, so the verdict does not depend on the goroutine schedule.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/test/slow"
)

type (
	process  = chubbytest.Process
	mainFunc = func(context.Context, *process) error
	workFunc = func(context.Context, *process, chubby.Sequencer) error
)

const shortPatience = 5 * time.Second

func under(faults ...string) chubbytest.Trial { return chubbytest.Trial{Faults: faults} }

// mustPass expects that the service passes, and that every fault hits it.
func mustPass(t *testing.T, trial chubbytest.Trial, setup func() chubbytest.Service) {
	t.Helper()
	if failure, gaps := trial.Run(t, setup); failure != "" || len(gaps) > 0 {
		t.Errorf("got the gaps %q and the failure: %s", gaps, failure)
	}
}

// mustFail expects a short failure message that contains each of want, and returns the message.
func mustFail(t *testing.T, trial chubbytest.Trial, setup func() chubbytest.Service, want ...string) string {
	t.Helper()
	failure, _ := trial.Run(t, setup)
	t.Log(failure)
	for _, text := range want {
		if !strings.Contains(failure, text) {
			t.Errorf("the failure lacks %q", text)
		}
	}
	if lines := strings.Count(failure, "\n"); lines > 19 {
		t.Errorf("the failure has %d lines", lines)
	}
	return failure
}

// register stores the time at which its latest write was sent. That time must never go back.
type register struct {
	fenced, versioned bool

	mu     sync.Mutex
	guard  fence.Guard
	value  time.Time
	damage error
}

func (r *register) write(ctx context.Context, p *process, token chubby.Sequencer) error {
	value := time.Now()
	_, err := chubbytest.Call(ctx, p, "write", func() (none struct{}, err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		switch {
		case r.fenced && r.guard.Check(token) != nil:
			return none, fence.ErrStale
		case value.Before(r.value) && r.versioned:
			return none, errors.New("old version")
		case value.Before(r.value):
			r.damage = errors.New("the register went back")
		}
		r.value = value
		return none, nil
	})
	return err
}

func (r *register) service(patience time.Duration, main mainFunc) func() chubbytest.Service {
	return func() chubbytest.Service {
		return chubbytest.Service{Main: main, Patience: patience, Check: func(context.Context) error {
			r.mu.Lock()
			defer r.mu.Unlock()
			return r.damage
		}}
	}
}

// unchecked is a service that only the rules of Simulate can fail.
func unchecked(main mainFunc) func() chubbytest.Service {
	return new(register).service(shortPatience, main)
}

func poll(ctx context.Context, p *process, _ chubby.Sequencer) error {
	_, err := chubbytest.Call(ctx, p, "poll", func() (int, error) { return 0, nil })
	return err
}

// every repeats work until its context is cancelled, also after errors.
func every(period time.Duration, work workFunc) workFunc {
	return func(ctx context.Context, p *process, token chubby.Sequencer) error {
		for {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(period):
				_ = work(ctx, p, token)
			}
		}
	}
}

func asLeader(work workFunc, opts ...chubby.LockOption) mainFunc {
	return func(ctx context.Context, p *process) error {
		return p.Node.RunLeader(ctx, "/job", nil, func(ctx context.Context, l *chubby.Leadership) error {
			return work(ctx, p, l.Sequencer())
		}, opts...)
	}
}

func TestFaultsExposeUnfencedWrite(t *testing.T) {
	for _, fault := range []string{"pause", "crash", "partition", "handover"} {
		t.Run(fault, func(t *testing.T) {
			r := &register{}
			mustFail(t, under(fault), r.service(shortPatience, asLeader(every(time.Second, r.write))), "went back", "late", "fencing may be missing")
		})
	}
}

func TestFaultWaitsForSlowTicker(t *testing.T) {
	r := &register{}
	mustFail(t, under("pause"), r.service(0, asLeader(every(30*time.Second, r.write))), "went back")
}

func TestFrequentPollDoesNotHideRareWrite(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	r := &register{}
	secondKind := chubbytest.Trial{Seed: 1, Faults: []string{"pause"}}
	mustFail(t, secondKind, r.service(0, asLeader(func(ctx context.Context, p *process, token chubby.Sequencer) error {
		go every(time.Second, poll)(ctx, p, token)
		return every(30*time.Second, r.write)(ctx, p, token)
	})), "went back")
}

func TestFaultHitsCallAtStartOfTerm(t *testing.T) {
	r := &register{}
	mustFail(t, under("pause"), r.service(shortPatience, asLeader(func(ctx context.Context, p *process, token chubby.Sequencer) error {
		_ = r.write(ctx, p, token)
		<-ctx.Done()
		return ctx.Err()
	})), "went back", "so that a new holder calls")
}

func TestPatienceCoversRarePolls(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	r := &register{fenced: true}
	mustPass(t, under("lost response"), r.service(2*time.Minute, asLeader(every(100*time.Second, r.write))))
}

func TestFaultWaitsForLockDelay(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	r := &register{}
	mustFail(t, under("partition"), r.service(shortPatience, asLeader(every(time.Second, r.write), chubby.LockDelay(time.Minute))), "went back")
}

func TestMissedFaultsAreReported(t *testing.T) {
	rare := unchecked(asLeader(every(time.Hour, poll)))
	mustFail(t, under("timeout", "outage", "idle"), rare, "2 of 3 faults", "(timeout) missed", "made no Call", "Service.Patience")
	mustFail(t, under("pause"), unchecked(func(ctx context.Context, p *process) error {
		return every(time.Second, poll)(ctx, p, chubby.Sequencer{})
	}), "No replica has led or held a lock")
	if failure, gaps := under("timeout", "idle").Run(t, rare); failure != "" || len(gaps) != 1 {
		t.Errorf("with one miss in two faults, got the gaps %q and the failure: %s", gaps, failure)
	}
}

// A fault delays the write of any kind of holder beyond its lease, although replicas also make calls without the lock.
func TestFaultsAimAtLockHolders(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	holders := map[string]func(context.Context, *process, workFunc) error{
		"WithLock": func(ctx context.Context, p *process, work workFunc) error {
			return p.Node.WithLock(ctx, "/job", func(ctx context.Context, l *chubby.Lock) error { return work(ctx, p, l.Sequencer()) })
		},
		"Lock": func(ctx context.Context, p *process, work workFunc) error {
			l, err := p.Node.Lock(ctx, "/job")
			if err != nil {
				return err
			}
			defer l.Unlock(ctx)
			return work(l.Context(), p, l.Sequencer())
		},
		"Campaign": func(ctx context.Context, p *process, work workFunc) error {
			l, err := p.Node.Campaign(ctx, "/job", nil)
			if err != nil {
				return err
			}
			defer l.Resign(ctx)
			return every(time.Second, work)(l.Context(), p, l.Sequencer())
		},
	}
	for name, hold := range holders {
		t.Run(name, func(t *testing.T) {
			service := func(r *register) func() chubbytest.Service {
				return r.service(shortPatience, func(ctx context.Context, p *process) error {
					work := func(ctx context.Context, p *process, none chubby.Sequencer) error {
						return errors.Join(poll(ctx, p, none), hold(ctx, p, r.write))
					}
					return every(2*time.Second, work)(ctx, p, chubby.Sequencer{})
				})
			}
			mustFail(t, under("pause"), service(&register{}), "went back", "takes /job")
			mustPass(t, under("pause"), service(&register{fenced: true}))
		})
	}
}

func TestLateCallUnderSameLeaderNeedsMoreThanFencing(t *testing.T) {
	service := func(r *register) func() chubbytest.Service {
		return r.service(shortPatience, asLeader(every(time.Second, r.write)))
	}
	if failure := mustFail(t, under("timeout"), service(&register{fenced: true}), "went back", "version check"); strings.Contains(failure, "fencing") {
		t.Error("the hint blames fencing")
	}
	mustPass(t, under("timeout"), service(&register{versioned: true}))
}

func TestIdlePeriodOutlastsWatchdog(t *testing.T) {
	service := func(ticker time.Duration) func() chubbytest.Service {
		return func() chubbytest.Service {
			jobs := make(chan struct{}, 1000)
			s := unchecked(func(ctx context.Context, p *process) error {
				return p.Node.RunLeader(ctx, "/job", nil, func(ctx context.Context, l *chubby.Leadership) error {
					for ; ctx.Err() == nil; l.Progress() {
						select {
						case <-ctx.Done():
						case <-jobs:
						case <-time.After(ticker):
						}
					}
					return ctx.Err()
				}, chubby.Watchdog(20*time.Second))
			})()
			s.Load = func(context.Context) { jobs <- struct{}{} }
			return s
		}
	}
	mustFail(t, under("idle"), service(time.Hour), "ErrNoProgress", "no work for")
	mustPass(t, under("idle"), service(5*time.Second))
}

// A late read gets no hint about fencing when work stops. The message shows the locks instead.
func TestStoppedWorkShowsLocks(t *testing.T) {
	failure := mustFail(t, under("pause"), func() chubbytest.Service {
		var terms atomic.Int32
		s := unchecked(asLeader(func(ctx context.Context, p *process, token chubby.Sequencer) error {
			terms.Add(1)
			return every(time.Second, poll)(ctx, p, token)
		}))()
		s.Check = func(context.Context) error {
			if n := terms.Load(); n > 1 {
				return fmt.Errorf("leader %d does no work", n)
			}
			return nil
		}
		return s
	}, "late", "/job is held by n")
	if strings.Contains(failure, "Hint") {
		t.Error("the message guesses without a reason")
	}
}

// A loop that retries without a pause does not spin on the node of a process that is crashing.
func TestCrashStopsRetryLoop(t *testing.T) {
	mustPass(t, under("crash", "crash after call"), unchecked(func(ctx context.Context, p *process) error {
		for ctx.Err() == nil {
			_ = asLeader(every(time.Second, poll))(ctx, p)
		}
		return nil
	}))
}
