package celltest

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

var outageStep = flag.Duration("outage-step", 0, "TestWorkAcrossOutages also tries all lengths of an outage in these steps")

const (
	sweptLease = 3 * time.Second
	sweptGrace = 2 * time.Second
	sweptDelay = time.Second     // LockDelay
	sweptLimit = 2 * time.Second // MaxHold and Watchdog
)

type outageKind struct {
	name                       string
	remote, leader, clockStops bool
	begin                      func(c *chubbytest.Cell, node int)
}

var outageKinds = []outageKind{
	{name: "follower cut", begin: func(c *chubbytest.Cell, i int) { c.Partition([]int{i}) }},
	{name: "leader cut", leader: true, begin: func(c *chubbytest.Cell, i int) { c.Partition([]int{i}) }},
	{name: "stall", begin: (*chubbytest.Cell).Stall},
	{name: "pause", clockStops: true, begin: (*chubbytest.Cell).Pause},
	{name: "no quorum", begin: func(c *chubbytest.Cell, _ int) { c.Partition([]int{0}, []int{1}) }},
	{name: "remote no quorum", remote: true, begin: func(c *chubbytest.Cell, _ int) { c.Partition([]int{0}, []int{1}) }},
	{name: "remote cut", remote: true, begin: func(c *chubbytest.Cell, _ int) {
		for i := range 3 {
			c.CutClients(i)
		}
	}},
}

// An outage may end at any moment: just before or just after the end of the lease, the grace period,
// MaxHold, a Watchdog or a LockDelay. Whenever it ends, work that was interrupted is not reported as
// a success, every loop resumes its work, and no rival holds a lock whose old context still lasts.
// All functions here return nil when their context ends.
//
// Pass -outage-step with a duration, such as 20ms, to try all lengths of the outage in such steps too.
func TestWorkAcrossOutages(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	// The outage ends this long after the holder's lease.
	var ends []time.Duration
	const ms, margin = time.Millisecond, sweptLease / 10
	for _, edge := range []time.Duration{sweptLimit - sweptLease, 0, margin, margin + sweptDelay, sweptGrace} {
		ends = append(ends, edge-200*ms, edge-5*ms, edge+5*ms)
	}
	if step := *outageStep; step > 0 {
		for end := -2 * time.Second; end < sweptGrace+margin; end += step {
			ends = append(ends, end)
		}
	}
	all := map[string]int{}
	for kind, f := range outageKinds {
		seen := map[string]int{}
		for i, end := range ends {
			if testing.Short() && i%len(outageKinds) != kind { // each length, but with only one kind of outage
				continue
			}
			t.Run(fmt.Sprint(f.name, "/", end), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					outcome := runWorkThroughOutage(t, f, end)
					seen[outcome]++
					all[outcome]++
				})
			})
		}
		t.Log(f.name, seen)
	}
	if all["kept"]+all["saved"]+all["lost"] == len(ends)*len(outageKinds) && len(all) != 3 {
		t.Errorf("the sweep has missed a boundary: %v", all)
	}
}

func valueOrPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// runWorkThroughOutage runs every kind of work through one outage, and returns what became of the session.
func runWorkThroughOutage(t *testing.T, f outageKind, end time.Duration) string {
	cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.SessionLease, o.GracePeriod = sweptLease, sweptGrace })
	node := cell.Index(cell.Leader())
	if !f.leader {
		node = (node + 1) % 3
	}
	c, other := cell.Node(node).Client, cell.Node((node+1)%3)
	if f.remote {
		c = cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease, o.GracePeriod = sweptLease, sweptGrace })
	}
	cell.Delay(time.Millisecond, 2*time.Millisecond)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	var loops, jobs sync.WaitGroup
	defer loops.Wait()
	defer cancel()
	rival := valueOrPanic(other.NewSession(ctx, chubby.SessionOptions{Lease: time.Minute}))
	probe := valueOrPanic(c.Lock(ctx, "/probe"))
	probed := probe.Context()

	// Loops must work again after the outage, and never return.
	working := map[string]func() bool{}
	loop := func(name string, want int32, run func(work func(context.Context) error) error) {
		var n atomic.Int32
		working[name] = func() bool { return n.Load() == want }
		loops.Go(func() {
			err := run(func(ctx context.Context) error {
				if n.Add(1) > want {
					t.Errorf("%s runs twice", name)
				}
				defer n.Add(-1)
				<-ctx.Done()
				return nil
			})
			if ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
				t.Errorf("%s returned %v; the error of its context is %v", name, err, ctx.Err())
			}
		})
	}
	for name, opts := range map[string][]chubby.LockOption{
		"plain": nil, "priority": {chubby.Priority(1)}, "delay": {chubby.LockDelay(sweptDelay)},
		"maxhold": {chubby.MaxHold(sweptLimit)}, "watchdog": {chubby.Watchdog(sweptLimit)},
		"all": {chubby.Priority(1), chubby.MaxHold(sweptLease), chubby.Watchdog(sweptLease), chubby.LockDelay(sweptDelay)},
	} {
		for _, path := range []string{"/RunLeader/" + name, "/LeadWhile/" + name} {
			loop(path, 1, func(work func(context.Context) error) error {
				fn := func(ctx context.Context, _ *chubby.Leadership) error { return work(ctx) }
				if path == "/RunLeader/"+name {
					return c.RunLeader(ctx, path, nil, fn, opts...)
				}
				h := chubbyhttp.ToLeader(c, path, http.NotFoundHandler())
				return c.RunLeader(ctx, path, []byte("n0:80"), func(ctx context.Context, l *chubby.Leadership) error {
					return h.LeadWhile(ctx, l, fn)
				}, opts...)
			})
		}
	}
	loop("Shards", 2, func(work func(context.Context) error) error {
		return valueOrPanic(recipes.NewShards(c, "/shards", recipes.Numbered(2))).Run(ctx, recipes.Instance{ID: "a"},
			func(ctx context.Context, _ string, _ chubby.Sequencer) error { return work(ctx) })
	})
	group := valueOrPanic(recipes.NewGroup(c, "/group"))
	loop("RunMember", 1, func(work func(context.Context) error) error {
		return group.RunMember(ctx, "a", nil, func(ctx context.Context, _ *recipes.Membership) error { return work(ctx) })
	})
	working["the member's file"] = func() bool { m, _ := group.Members(ctx); return len(m) == 1 }
	elector := valueOrPanic(recipes.NewElector(c, "/elector", nil))
	defer elector.Close()
	working["Elector"] = func() bool { return elector.IsLeader(ctx) == nil }

	// Jobs last until after the outage, unless they are interrupted.
	finish := make(chan struct{})
	interrupted := func(ctx context.Context) bool {
		select {
		case <-ctx.Done():
		case <-finish:
		}
		return ctx.Err() != nil
	}
	// compete queues a rival, which must get the lock in the end, but not while held lasts.
	compete := func(path string, held context.Context) {
		jobs.Go(func() {
			if _, err := rival.Lock(ctx, path); err != nil {
				t.Errorf("%s never became free: %v", path, err)
			} else if held.Err() == nil && !f.clockStops {
				t.Errorf("%s has two holders", path)
			}
		})
	}
	for path, opts := range map[string][]chubby.LockOption{
		"/WithLock/plain": nil, "/WithLock/delay": {chubby.LockDelay(sweptDelay)}, "/WithLock/maxhold": {chubby.MaxHold(sweptLimit)},
	} {
		jobs.Go(func() {
			stopped := false
			err := c.WithLock(ctx, path, func(ctx context.Context, _ *chubby.Lock) error {
				compete(path, ctx)
				stopped = interrupted(ctx)
				return nil
			}, opts...)
			if stopped && !errors.Is(err, chubby.ErrLockLost) || !stopped && err != nil {
				t.Errorf("%s: interrupted: %v, error: %v", path, stopped, err)
			}
		})
	}
	jobs.Go(func() { // Locker.Run takes nil for a finished job, so this function returns the error of its context
		stopped := false
		ran, err := valueOrPanic(recipes.NewLocker[*chubby.Lock](c, "/jobs", time.Hour)).Run(ctx, "a", func(ctx context.Context) error {
			compete("/jobs/a", ctx)
			stopped = interrupted(ctx)
			return ctx.Err()
		})
		if !ran || stopped != errors.Is(err, chubby.ErrLockLost) {
			t.Errorf("Locker: interrupted: %v, result: %v, %v", stopped, ran, err)
		}
	})
	// hold checks that a release succeeds exactly if the cell still knows the grant.
	hold := func(held context.Context, q chubby.Sequencer, release func(context.Context) error) {
		compete(q.Path, held)
		<-finish
		stale := other.CheckSequencer(ctx, q)
		if stale != nil && held.Err() == nil {
			t.Errorf("%s: the context lasts after %v", q.Path, stale)
		}
		if err := release(ctx); err == nil && stale != nil || err != nil && probed.Err() == nil {
			t.Errorf("%s: the release returned %v, and the check of the sequencer %v", q.Path, err, stale)
		}
	}
	jobs.Go(func() {
		l := valueOrPanic(c.Campaign(ctx, "/campaign", nil))
		hold(l.Context(), l.Sequencer(), l.Resign)
	})
	jobs.Go(func() {
		h := valueOrPanic(probe.Session().OpenHandle(ctx, "/handle", chubby.HandleOptions{Create: true, Write: true}))
		l := valueOrPanic(h.Acquire(ctx, chubby.Exclusive))
		hold(l.Context(), l.Sequencer(), h.Release)
	})
	jobs.Go(func() {
		p := valueOrPanic(valueOrPanic(recipes.NewSemaphore(c, "/semaphore", 1)).Acquire(ctx))
		hold(p.Context(), p.Sequencer(), p.Release)
	})
	jobs.Go(func() {
		h := valueOrPanic(valueOrPanic(recipes.NewBarrier(c, "/barrier")).Hold(ctx))
		waited := make(chan error)
		go func() { waited <- valueOrPanic(recipes.NewBarrier(other.Client, "/barrier")).Wait(ctx) }()
		<-finish
		if opened, passed := h.Open(ctx), <-waited; (opened == nil) != (passed == nil) || ctx.Err() != nil {
			t.Errorf("Barrier: Open returned %v, and Wait %v", opened, passed)
		}
	})
	var left [2]error
	for i, c := range []*chubby.Client{c, other.Client} {
		jobs.Go(func() {
			p := valueOrPanic(valueOrPanic(recipes.NewDoubleBarrier(c, "/double", 2)).Enter(ctx))
			<-finish
			left[i] = p.Leave(ctx)
		})
	}

	time.Sleep(500 * time.Millisecond)
	outage := probe.Remaining() + end
	f.begin(cell, node)
	time.Sleep(outage)
	cell.Heal()
	cell.Resume(node)
	time.Sleep(sweptLease + sweptGrace)
	close(finish)
	jobs.Wait()
	if (left[0] == nil) != (left[1] == nil) || ctx.Err() != nil {
		t.Errorf("DoubleBarrier: Leave returned %v", left)
	}
	for name, works := range working {
		for !works() && ctx.Err() == nil {
			time.Sleep(50 * time.Millisecond)
		}
		if ctx.Err() != nil {
			t.Fatalf("%s has not resumed", name)
		}
	}
	switch {
	case probed.Err() == nil:
		return "kept"
	case probe.GoneReason() == nil:
		return "saved"
	}
	return "lost"
}
