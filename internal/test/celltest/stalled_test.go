package celltest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/frontend/health"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// stallCell is a cell of three with callers in the background, whose status a test watches.
type stallCell struct {
	*chubbytest.Cell
	t                *testing.T
	leader, follower *chubby.Node // at the start
	network          *memnet.Net
	holes            [3]atomic.Pointer[string] // narrow.at, for the writes of each node
	ctx              context.Context           // of the callers
	callers          sync.WaitGroup
}

func inStallCell(t *testing.T, heartbeat time.Duration, f func(c *stallCell)) {
	c := new(stallCell)
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, cancel := context.WithCancel(t.Context())
		c.Cell, c.t, c.ctx, c.leader = cell, t, ctx, cell.Leader()
		c.follower = cell.Node(others(3, cell.Index(c.leader))[0])
		defer c.callers.Wait()
		defer cancel()
		defer c.loseLargePacketsTo("")
		mustSet(t, c.leader, "/key", "")
		mustSet(t, c.follower, "/key", "")
		c.wantNoStallFor(3 * time.Second)
		f(c)
	}, func(o *chubby.Options) {
		o.HeartbeatTimeout, o.SessionLease = heartbeat, 15*heartbeat
		c.network = o.Network.(*memnet.Host).Net()
		o.Network = narrow{Network: o.Network, id: o.ID, at: &c.holes[o.ID[1]-'0']}
	})
}

func (c *stallCell) loseLargePacketsTo(id string) {
	for i := range c.holes {
		link := fmt.Sprintf("n%d>%s", i, id)
		c.holes[i].Store(&link)
	}
}

// keepCalling repeats a call until the test ends. A timeout of 0 means no deadline.
func (c *stallCell) keepCalling(timeout time.Duration, call func(context.Context)) {
	c.callers.Go(func() {
		for ; c.ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			if timeout == 0 {
				call(c.ctx)
				continue
			}
			ctx, cancel := context.WithTimeout(c.ctx, timeout)
			call(ctx)
			cancel()
		}
	})
}

func (c *stallCell) keepWriting(client *chubby.Client, timeout time.Duration) {
	c.keepCalling(timeout, func(ctx context.Context) { _, _ = client.Set(ctx, "/key", make([]byte, 2*narrowest)) })
}

func (c *stallCell) keepReading(client *chubby.Client, timeout time.Duration) {
	c.keepCalling(timeout, func(ctx context.Context) { _, _ = client.Get(ctx, "/key") })
}

// keepAllBusy reads and writes on the Raft leader, a follower and a remote client.
func (c *stallCell) keepAllBusy(timeout time.Duration) {
	for _, client := range []*chubby.Client{c.leader.Client, c.follower.Client, c.Dial()} {
		c.keepWriting(client, timeout)
		c.keepReading(client, timeout)
	}
}

func (c *stallCell) wantNoStallFor(d time.Duration) {
	c.t.Helper()
	for began := time.Now(); time.Since(began) < d; time.Sleep(time.Second) {
		for _, n := range c.Nodes() {
			s := n.Status()
			if s.Stalled || slices.ContainsFunc(s.Members, func(m chubby.Member) bool { return m.GetsNoLog }) {
				c.t.Fatalf("after %v, %s reports a stall: %+v", time.Since(began), s.ID, s)
			}
		}
	}
}

// awaitState returns the first report with the wanted state.
func (c *stallCell) awaitState(want health.State, limit time.Duration) health.Report {
	c.t.Helper()
	for began := time.Now(); ; time.Sleep(time.Second) {
		var answers []chubby.Probed
		for _, n := range c.Nodes() {
			answers = append(answers, chubby.Probed{Status: n.Status()})
		}
		r := health.Evaluate(answers, health.View{Now: time.Now()})
		if r.State == want {
			return r
		}
		if time.Since(began) >= limit {
			c.t.Fatalf("after %v the status is:\n%s\nwant %s", limit, r.Text(), want)
		}
	}
}

// A follower whose writes do not reach the Raft leader makes the cell DEGRADED until the network is
// repaired, whatever the callers' deadlines are, and nothing else changes.
func TestFailingWritesDegradeStatus(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, timeout := range []time.Duration{0, 100 * time.Millisecond, 2 * time.Second, 10 * time.Second} {
		t.Run(fmt.Sprint("timeout=", timeout), func(t *testing.T) {
			inStallCell(t, 0, func(c *stallCell) {
				before, id := c.leader.Status(), c.follower.Status().ID
				c.loseLargePacketsTo(before.ID)
				c.keepWriting(c.follower.Client, timeout)
				c.keepReading(c.follower.Client, timeout)
				c.wantNoStallFor(9 * time.Second)
				f := c.awaitState(health.Degraded, 15*time.Second).Findings[0]
				if f.Kind != health.Stalled || !strings.Contains(f.Text, id) || !strings.Contains(f.Text, before.ID) {
					c.t.Errorf("the finding is %+v, want a stall that names %s and %s", f, id, before.ID)
				}
				for range 15 {
					time.Sleep(time.Second)
					if got := metric(c.follower, "member_stalled", id); got != 1 {
						c.t.Fatalf("the gauge is %v while the fault lasts, want 1", got)
					}
				}
				if s := c.follower.Status(); !s.Ready || s.Term != before.Term {
					c.t.Errorf("ready is %v in term %d, want true in term %d", s.Ready, s.Term, before.Term)
				}
				c.loseLargePacketsTo("")
				c.awaitState(health.Healthy, 15*time.Second)
			})
		})
	}
}

// A voter that gets heartbeats but no log is reported, with its failing reads, and is no spare voter.
func TestVoterWithoutLogDegradesStatus(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	inStallCell(t, 0, func(c *stallCell) {
		id := c.follower.Status().ID
		c.loseLargePacketsTo(id)
		mustSet(c.t, c.leader, "/key", strings.Repeat("x", 2*narrowest))
		r := c.awaitState(health.Degraded, 30*time.Second)
		if r.Findings[0].Kind != health.Stalled || !strings.Contains(r.Summary, "none may fail") {
			c.t.Errorf("the status is:\n%s\nwant a stall and no spare voter", r.Text())
		}
		c.keepReading(c.follower.Client, time.Second)
		for range 20 {
			time.Sleep(time.Second)
			stalled, silent := metric(c.leader, "member_stalled", id), metric(c.leader, "member_silent_seconds", id)
			if tolerated := c.leader.Status().Tolerated; stalled != 1 || silent > 1 || tolerated != 0 {
				c.t.Fatalf("stalled %v, silent for %v s, %d tolerated; want 1, about 0, and 0", stalled, silent, tolerated)
			}
		}
		if !c.follower.Status().Stalled {
			c.t.Error("the follower does not report that its reads time out")
		}
		c.loseLargePacketsTo("")
		c.awaitState(health.Healthy, 15*time.Second)
	})
}

// With a wrong MTU on all hosts, one Raft leader after the other steps down, and the members still
// report that their writes fail.
func TestRepeatedElectionsDoNotHideStall(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inStallCell(t, 0, func(c *stallCell) {
		term := c.leader.Status().Term
		for i, n := range c.Nodes() {
			id := n.Status().ID
			c.holes[i].Store(&id)
			c.keepWriting(n.Client, 2*time.Second)
		}
		time.Sleep(40 * time.Second)
		for range 20 {
			// The limit allows for the moments without a Raft leader.
			c.awaitState(health.Degraded, 5*time.Second)
			time.Sleep(2 * time.Second)
		}
		if now := c.leader.Status().Term; now < term+2 {
			c.t.Errorf("the term went from %d to %d, want several elections", term, now)
		}
	})
}

// If both followers have slow disks, the status names the disks, and not the Raft leader's host.
func TestSlowDisksOfFollowersExplainStall(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inStallCell(t, 0, func(c *stallCell) {
		for _, i := range others(3, c.Index(c.leader)) {
			c.SlowDisk(i, 1500*time.Millisecond)
			defer c.SlowDisk(i, 0)
		}
		for range 5 {
			c.keepWriting(c.leader.Client, 2*time.Second)
			time.Sleep(400 * time.Millisecond)
		}
		time.Sleep(40 * time.Second)
		r := c.awaitState(health.Degraded, 0)
		if !strings.Contains(r.Next, "faster disks; if") || strings.Contains(r.Text(), "probably") {
			c.t.Errorf("the status is:\n%s\nwant faster disks as the next step", r.Text())
		}
	})
}

// Calls that make two requests within one deadline are reported if a congested network fails them,
// although each request alone is fast enough.
func TestCongestionDegradesStatus(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	inStallCell(t, 0, func(c *stallCell) {
		for delay := 20 * time.Millisecond; delay <= 260*time.Millisecond; delay += 20 * time.Millisecond {
			c.Delay(delay, delay)
			time.Sleep(time.Second)
		}
		follower := c.Node(others(3, c.Index(c.Leader()))[0])
		for range 4 {
			c.keepWriting(follower.Client, 0)
		}
		for range 3 {
			time.Sleep(700 * time.Millisecond) // spreads the timeouts
			c.keepCalling(2*time.Second, func(ctx context.Context) {
				_, _ = follower.Set(ctx, "/key", nil)
				_, _ = follower.Set(ctx, "/key", nil)
			})
		}
		if r := c.awaitState(health.Degraded, 30*time.Second); r.Findings[0].Kind != health.Stalled {
			c.t.Errorf("the status is:\n%s\nwant a stall", r.Text())
		}
	})
}

// No node reports a stall while calls wait or time out for an ordinary reason.
func TestOrdinaryDelaysAreNoStall(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	elect := func(c *stallCell) {
		c.keepWriting(c.follower.Client, 2*time.Second)
		c.keepReading(c.follower.Client, 0)
		c.Crash(c.Index(c.leader))
		c.wantNoStallFor(20 * time.Second)
	}
	// catchUp has the follower miss a log that then takes it half a minute to receive.
	catchUp := func(c *stallCell, leave, comeBack func(i int)) {
		i := c.Index(c.follower)
		leave(i)
		for range 8 {
			mustSet(c.t, c.leader, "/large", strings.Repeat("x", 200<<10))
		}
		c.wantNoStallFor(12 * time.Second)
		c.network.Drip(1<<10, 20*time.Millisecond)
		comeBack(i)
		c.keepReading(c.Node(i).Client, 2*time.Second)
		c.wantNoStallFor(20 * time.Second)
		if c.Node(i).Status().Revision == c.leader.Status().Revision {
			c.t.Error("the follower has caught up too fast for this test")
		}
	}
	// killCaches makes every write time out, because it waits for the cache of another dead client.
	killCaches := func(c *stallCell, writer *chubby.Node) {
		for range 8 {
			client := c.DialWith(func(o *chubby.DialOptions) { o.CacheBytes = 1 << 20 })
			for range 3 {
				_, _ = client.Get(c.ctx, "/key")
				time.Sleep(100 * time.Millisecond)
			}
			c.CrashClient(client)
			_, _ = writer.Set(within(c.t, time.Second), "/key", nil)
			c.wantNoStallFor(time.Second)
		}
		if metric(writer, "request_timeouts_total", "write") == 0 {
			c.t.Error("no write has timed out")
		}
	}
	far := func(timeout, disk time.Duration) func(*stallCell) {
		return func(c *stallCell) {
			c.keepAllBusy(timeout)
			c.Delay(140*time.Millisecond, 150*time.Millisecond)
			for i := range 3 {
				c.SlowDisk(i, disk)
			}
		}
	}
	for _, test := range []struct {
		name      string
		heartbeat time.Duration
		run       func(c *stallCell)
	}{
		{"election", 0, elect},
		{"election with a long heartbeat", 10 * time.Second, elect},
		{"lost quorum", 0, func(c *stallCell) {
			c.keepAllBusy(0)
			c.Partition([]int{0}, []int{1}, []int{2})
			c.wantNoStallFor(20 * time.Second)
			c.Heal()
		}},
		{"rolling restart", 0, func(c *stallCell) {
			c.keepAllBusy(time.Second)
			for i := range 3 {
				c.Stop(i)
				c.wantNoStallFor(2 * time.Second)
				c.Restart(i)
				c.keepWriting(c.Node(i).Client, time.Second)
				c.wantNoStallFor(3 * time.Second)
			}
		}},
		{"restarts of each Raft leader in a distant cell with slow disks", 0, func(c *stallCell) {
			c.Delay(35*time.Millisecond, 35*time.Millisecond)
			for i := range 3 {
				c.SlowDisk(i, 30*time.Millisecond)
			}
			c.keepAllBusy(2 * time.Second)
			for range 5 {
				i := c.Index(c.Leader())
				c.Stop(i)
				c.wantNoStallFor(time.Second)
				c.Restart(i)
				c.keepWriting(c.Node(i).Client, 2*time.Second)
				c.wantNoStallFor(3 * time.Second)
			}
		}},
		{"catch-up after a restart", 0, func(c *stallCell) { catchUp(c, c.Stop, c.Restart) }},
		{"catch-up after a pause", 0, func(c *stallCell) { catchUp(c, c.Pause, c.Resume) }},
		{"catch-up after a partition", 0, func(c *stallCell) {
			catchUp(c, func(i int) { c.Partition([]int{i}, others(3, i)) }, func(int) { c.Heal() })
		}},
		{"contended lock", 0, func(c *stallCell) {
			mustLock(c.t, c.leader, "/lock")
			remote := c.Dial()
			c.keepCalling(0, func(ctx context.Context) { _, _ = remote.Lock(ctx, "/lock") })
			c.keepCalling(2*time.Second, func(ctx context.Context) { _, _ = c.follower.Lock(ctx, "/lock") })
		}},
		{"dead caches on the Raft leader", 0, func(c *stallCell) { killCaches(c, c.leader) }},
		{"dead caches on a follower", 0, func(c *stallCell) { killCaches(c, c.follower) }},
		{"tiny deadlines", 0, func(c *stallCell) { c.keepAllBusy(time.Microsecond) }},
		{"short deadlines in a distant cell", 0, far(250*time.Millisecond, 0)},
		{"mixed deadlines in a distant cell", 0, func(c *stallCell) {
			c.keepAllBusy(0)
			c.keepAllBusy(2 * time.Second)
			far(500*time.Millisecond, 0)(c)
		}},
		{"short deadlines with a long heartbeat", 2 * time.Second, far(500*time.Millisecond, 0)},
		{"slow disks in a distant cell", 0, far(time.Second, 300*time.Millisecond)},
	} {
		if !slow.Enabled() && test.name != "election" {
			continue
		}
		t.Run(test.name, func(t *testing.T) {
			inStallCell(t, test.heartbeat, func(c *stallCell) {
				test.run(c)
				c.wantNoStallFor(20 * time.Second)
			})
		})
	}
}

// A node counts the requests of its program and its remote clients, but not its own background
// work, waits for a lock, or reads from memory.
func TestRequestMetricsCountOnlyRequests(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		n, remote, ctx := cell.Leader(), cell.Dial(), t.Context()
		if _, err := remote.Lock(ctx, "/lock"); err != nil {
			t.Fatal(err)
		}
		mustSet(t, n, "/key", "")
		type counts struct{ reads, writes, timeouts uint64 }
		read := func() counts {
			time.Sleep(2 * time.Second) // lets the requests end that a call has left behind
			ended := map[string]uint64{}
			for _, m := range n.Metrics() {
				if m.Name == "chubby_request_seconds" {
					ended[m.Labels[1].Value] = m.Count
				}
			}
			return counts{ended["read"], ended["write"], uint64(metric(n, "request_timeouts_total", "write"))}
		}
		timeOut := func(client *chubby.Client) {
			cell.SlowDisk(0, 100*time.Millisecond)
			defer cell.SlowDisk(0, 0)
			_, _ = client.Set(within(t, 50*time.Millisecond), "/key", nil)
		}
		for _, test := range []struct {
			name string
			call func()
			want counts
		}{
			{"nothing", func() {}, counts{}},
			{"FastGet", func() { _, _ = n.FastGet(ctx, "/key") }, counts{}},
			{"cached Get", func() { _, _ = n.Get(ctx, "/key") }, counts{}},
			{"remote Get", func() { _, _ = remote.Get(ctx, "/key") }, counts{reads: 1}},
			{"Set", func() { _, _ = n.Set(ctx, "/key", nil) }, counts{writes: 1}},
			{"remote Set", func() { _, _ = remote.Set(ctx, "/key", nil) }, counts{writes: 1}},
			{"joining and leaving a lock's queue", func() { _, _ = n.Lock(within(t, time.Second), "/lock") }, counts{writes: 2}},
			{"timeout", func() { timeOut(n.Client) }, counts{writes: 1, timeouts: 1}},
			{"remote timeout", func() { timeOut(remote) }, counts{writes: 1, timeouts: 1}},
		} {
			before := read()
			test.call()
			after := read()
			got := counts{after.reads - before.reads, after.writes - before.writes, after.timeouts - before.timeouts}
			if got != test.want {
				t.Errorf("%s: counted %+v, want %+v", test.name, got, test.want)
			}
		}
	}, func(o *chubby.Options) { o.CacheBytes = 1 << 20 })
}
