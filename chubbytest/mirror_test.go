package chubbytest_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Replicas without Join meet in their mirror, and keep a key when all crash. A remote client finds the next cell.
func TestCellMeetsInMirror(t *testing.T) {
	for _, size := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			mirror := chubbytest.NewMirror()
			cell := chubbytest.NewCell(t, size, func(o *chubby.Options) { o.Mirror, o.HeartbeatTimeout = mirror, time.Second })
			client := cell.Dial()
			if _, err := client.Set(t.Context(), "/a", []byte("x")); err != nil {
				t.Fatal(err)
			}
			if err := cell.Node(cell.Add()).WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(30 * time.Second)
			epoch := cell.Leader().Status().Epoch
			for _, step := range []func(int){cell.Stall, cell.Kill, cell.Restart} {
				for i := range size + 1 {
					step(i)
				}
			}
			if next := cell.Leader().Status().Epoch; next <= epoch {
				t.Errorf("epoch %d follows %d", next, epoch)
			}
			if e, err := client.Get(t.Context(), "/a"); err != nil || string(e.Data) != "x" {
				t.Errorf("after a crash of %d replicas: got %q, %v", size+1, e.Data, err)
			}
		})
	}
}

// fatalRecorder ends its goroutine at Fatal, and does not fail the test.
type fatalRecorder struct {
	testing.TB
	message chan string
}

func (r fatalRecorder) Fatal(args ...any) {
	r.message <- fmt.Sprint(args...)
	runtime.Goexit()
}

// An option that calls NewMirror would give each node its own cell, so NewCell refuses it.
func TestCellRefusesMirrorForEachNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := fatalRecorder{t, make(chan string)}
		go chubbytest.NewCell(r, 3, func(o *chubby.Options) { o.Mirror = chubbytest.NewMirror() })
		if got := <-r.message; !strings.Contains(got, "call NewMirror once") {
			t.Errorf("got %q", got)
		}
	})
}

// withMirror runs f with a trial whose replicas have a mirror, without Join and with it.
func withMirror(t *testing.T, trial chubbytest.Trial, f func(*testing.T, chubbytest.Trial)) {
	mirror := chubbytest.NewMirror()
	for _, expect := range []int{0, 3} {
		trial.Option = func(o *chubby.Options) { o.Mirror, o.Expect = mirror, expect }
		t.Run(fmt.Sprint("Expect=", expect), func(t *testing.T) { f(t, trial) })
	}
}

// A write of the lost cell's leader arrives in the next cell, and only fencing keeps it out.
func TestCrashOfAllExposesUnfencedWrite(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withMirror(t, under("crash of all"), func(t *testing.T, trial chubbytest.Trial) {
		r := &register{}
		mustFail(t, trial, r.service(shortPatience, asLeader(every(time.Second, r.write))),
			"all replicas are killed", "went back", "fencing may be missing")
		r = &register{fenced: true}
		mustPass(t, trial, r.service(shortPatience, asLeader(every(time.Second, r.write))))
	})
}

// Without Join, an outage of the store outlasts the leases, which exposes a leader that never campaigns again.
func TestStoreOutageExposesSingleTerm(t *testing.T) {
	withMirror(t, under("store outage"), func(t *testing.T, trial chubbytest.Trial) {
		once := unchecked(func(ctx context.Context, p *process) error {
			l, err := p.Node.Campaign(ctx, "/job", nil)
			if err != nil {
				return err
			}
			_ = every(time.Second, poll)(l.Context(), p, l.Sequencer())
			return nil
		})
		if strings.HasSuffix(t.Name(), "Expect=0") {
			mustFail(t, trial, once, "the mirror's store is down", "returned nil")
		} else {
			mustPass(t, trial, once)
		}
	})
}

// countInCell is a service whose replicas keep adding to a key, and exit at the first call that takes 2 s.
// Its Check fails if the key lacks an acknowledged write.
func countInCell(t *testing.T, cell *chubbytest.Cell) chubbytest.Service {
	var sent, acknowledged atomic.Int64
	client := cell.Dial()
	if _, err := client.Create(t.Context(), "/count", []byte("0"), chubby.CreateOptions{}); err != nil {
		t.Errorf("the seed has not begun with an empty mirror: %v", err)
	}
	return chubbytest.Service{
		Patience: shortPatience,
		Main: func(ctx context.Context, p *process) error {
			if err := p.Node.WaitReady(ctx); err != nil {
				return err
			}
			ctx, exit := context.WithCancelCause(ctx)
			defer exit(nil)
			go func() { exit(asLeader(every(time.Second, poll))(ctx, p)) }()
			_ = every(300*time.Millisecond, func(ctx context.Context, p *process, _ chubby.Sequencer) error {
				ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
				defer cancel()
				sent.Add(1)
				if _, err := p.Node.Add(ctx, "/count", 1, 1<<40); err != nil {
					exit(err)
				} else {
					acknowledged.Add(1)
				}
				return nil
			})(ctx, p, chubby.Sequencer{})
			return context.Cause(ctx)
		},
		Check: func(ctx context.Context) error {
			least := acknowledged.Load()
			e, err := client.Get(ctx, "/count")
			if count, _ := strconv.ParseInt(string(e.Data), 10, 64); count < least || count > sent.Load() {
				return errors.Join(err, fmt.Errorf("the count is %d, want %d to %d", count, least, sent.Load()))
			}
			return err
		},
	}
}

// The faults of a mirror cost no write, not even if all replicas write up to their end, or exit during the outage.
func TestMirrorFaultsCostNoWrite(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withMirror(t, under("crash of all", "store outage"), func(t *testing.T, trial chubbytest.Trial) {
		if failure, gaps := trial.RunWithCell(t, countInCell); failure != "" || len(gaps) > 0 {
			t.Errorf("got the gaps %q and the failure: %s", gaps, failure)
		}
	})
}

// slowMirror takes so long for a write that a busy cell always has unsaved writes.
type slowMirror struct{ chubby.Mirror }

func (m slowMirror) Swap(ctx context.Context, name, version string, value []byte) error {
	time.Sleep(400 * time.Millisecond)
	return m.Mirror.Swap(ctx, name, version, value)
}

// A crash of all replicas in the middle of a save undoes no number that a result or an event has shown.
func TestCrashOfAllKeepsShownWrites(t *testing.T) {
	for name, policy := range map[string]chubby.SyncPolicy{"SyncAlways": chubby.SyncAlways, "SyncEverySecond": chubby.SyncEverySecond} {
		t.Run(name, func(t *testing.T) {
			trial, mirror := under("crash of all"), slowMirror{chubbytest.NewMirror()}
			trial.Option = func(o *chubby.Options) { o.Mirror, o.Sync, o.GracePeriod = mirror, policy, 20*time.Second }
			if failure, gaps := trial.RunWithCell(t, showNumbers); failure != "" || len(gaps) > 0 {
				t.Errorf("got the gaps %q and the failure: %s", gaps, failure)
			}
		})
	}
}

// showNumbers is a service whose replicas draw and observe numbers. It fails the test if a number is drawn that
// somebody has seen before.
func showNumbers(t *testing.T, cell *chubbytest.Cell) chubbytest.Service {
	if _, err := cell.Leader().Set(t.Context(), "/number", []byte("0")); err != nil {
		t.Error(err)
	}
	var mu sync.Mutex
	var newest, checked int64
	show := func(number int64) int64 {
		mu.Lock()
		defer mu.Unlock()
		newest = max(newest, number)
		return newest
	}
	draw := every(300*time.Millisecond, func(ctx context.Context, p *process, _ chubby.Sequencer) error {
		seen := show(0)
		number, err := p.Node.Add(ctx, "/number", 1, 1<<40)
		if err == nil && number <= seen {
			t.Errorf("%d is drawn after %d was shown", number, seen)
		}
		show(number)
		return err
	})
	return chubbytest.Service{
		Patience: shortPatience,
		Main: func(ctx context.Context, p *process) error {
			go func() {
				for e := range p.Node.Observe(ctx, "/number") {
					number, _ := strconv.ParseInt(string(e.Data), 10, 64) // An error shows 0.
					show(number)
				}
			}()
			go draw(ctx, p, chubby.Sequencer{})
			return asLeader(every(time.Second, poll))(ctx, p)
		},
		Check: func(context.Context) error {
			before := checked
			if checked = show(0); checked == before {
				return errors.New("no number has been drawn since the last check")
			}
			return nil
		},
	}
}

// A fenced leader without Join passes all faults, and Simulate adds those of the mirror by itself.
func TestSimulateWithMirror(t *testing.T) {
	if t.Setenv("CHUBBYTEST_SEEDS", "1"); slow.Enabled() && !testing.Short() {
		t.Setenv("CHUBBYTEST_SEEDS", "1-10")
	}
	mirror := chubbytest.NewMirror()
	chubbytest.Simulate(t, 3, func(t *testing.T, cell *chubbytest.Cell) chubbytest.Service {
		first := cell.Leader().Status().Epoch
		t.Cleanup(func() {
			if cell.Leader().Status().Epoch == first {
				t.Error("no fault has replaced the cell")
			}
		})
		r := &register{fenced: true, versioned: true}
		return r.service(shortPatience, asLeader(every(time.Second, r.write)))()
	}, func(o *chubby.Options) { o.Mirror, o.HeartbeatTimeout = mirror, time.Second })
}
