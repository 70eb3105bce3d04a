package celltest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// traffic counts the dials of a cell's nodes, and the messages in both directions.
type traffic struct{ dials, messages atomic.Int64 }

func (c *traffic) options(o *chubby.Options) { o.Network = trafficNetwork{o.Network, c} }

// idleRate returns the messages per second of an idle cell, and checks that no connection breaks.
func (c *traffic) idleRate(t *testing.T) float64 {
	t.Helper()
	time.Sleep(12 * time.Second) // The Raft leader audits at the full rate for 10 s after a write.
	dials, messages := c.dials.Load(), c.messages.Load()
	time.Sleep(30 * time.Second)
	if got := c.dials.Load() - dials; got != 0 {
		t.Errorf("an idle cell has opened %d connections", got)
	}
	return float64(c.messages.Load()-messages) / 30
}

type trafficNetwork struct {
	chubby.Network
	*traffic
}

func (n trafficNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	n.dials.Add(1)
	c, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return trafficConn{c, n.traffic}, nil
}

type trafficConn struct {
	net.Conn
	*traffic
}

func (c trafficConn) Write(b []byte) (int, error) { c.messages.Add(1); return c.Conn.Write(b) }

func (c trafficConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.messages.Add(1)
	}
	return n, err
}

// addIdleNonvoter adds a nonvoter, and returns it in a pause between two slow heartbeats.
func addIdleNonvoter(t *testing.T, cell *chubbytest.Cell, opts ...func(*chubby.Options)) *chubby.Node {
	t.Helper()
	n := cell.Node(cell.Add(append(opts, func(o *chubby.Options) { o.Nonvoter = true })...))
	awaitReady(t, n)
	time.Sleep(2 * time.Second) // Its other streams become idle too.
	awaitStatus(t, n, time.Minute, "a pause has begun", func(s chubby.Status) bool {
		return s.LastContact > 100*time.Millisecond && s.LastContact < 300*time.Millisecond
	})
	return n
}

// An idle cell of three sends little more than its heartbeats, which are 80 messages a second, and
// an idle nonvoter adds at most 6. The voters hold locks, so the count includes their renewals.
func TestIdleCellSendsFewMessages(t *testing.T) {
	t.Parallel()
	var count traffic
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		for i, n := range cell.Nodes() {
			mustLock(t, n.Client, fmt.Sprint("/voter", i))
		}
		voters := count.idleRate(t)
		for range 4 {
			addIdleNonvoter(t, cell)
		}
		nonvoter := (count.idleRate(t) - voters) / 4
		t.Logf("three voters send %.1f messages a second, and a nonvoter adds %.1f", voters, nonvoter)
		if voters < 80 || voters > 110 || nonvoter > 6 {
			t.Error("want 80 to 110, and at most 6")
		}
	}, withoutLog, count.options)
}

// An idle nonvoter stays ready and counts as reachable. It follows the next Raft leader as early as
// a voter does, and sees writes at once.
func TestIdleNonvoterStaysCurrent(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		nonvoter := addIdleNonvoter(t, cell)
		for range 100 {
			s, contact := nonvoter.Status(), cell.Leader().Status().Members[3].LastContact
			if !s.Ready || s.Slow != (chubby.Slowness{}) || contact > 100*time.Millisecond {
				t.Fatalf("ready %v, slow %+v, waits for %q, last contact %v", s.Ready, s.Slow, s.Waits, contact)
			}
			time.Sleep(70 * time.Millisecond)
		}
		mustSet(t, cell.Leader(), "/k", "")
		time.Sleep(5 * time.Millisecond)
		if got, want := nonvoter.Status().Revision, cell.Leader().Status().Revision; got != want {
			t.Errorf("5 ms after a write, the revision is %d, want %d", got, want)
		}
		began := time.Now()
		cell.Partition([]int{cell.Index(cell.Leader())})
		mustSet(t, nonvoter, "/k", "")
		if took := time.Since(began); took > 400*time.Millisecond {
			t.Errorf("writes paused for %v, want at most 400 ms", took)
		}
	}, withoutLog)
}

// A nonvoter that gets a vote in a pause between heartbeats gets a voter's heartbeats at once.
func TestPromotedNonvoterGetsEveryHeartbeat(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		n := addIdleNonvoter(t, cell)
		if err := cell.Leader().AddVoter(t.Context(), "n3", n.Status().Members[3].Addr); err != nil {
			t.Fatal(err)
		}
		for range 100 {
			time.Sleep(20 * time.Millisecond)
			if s := n.Status(); s.LastContact > 100*time.Millisecond {
				t.Fatalf("a voter has had no heartbeat for %v", s.LastContact)
			}
		}
	}, withoutLog)
}

// A holder on an idle nonvoter keeps its lock when its connection to the Raft leader breaks, at any
// time between two renewals. A short lease needs the full rate of heartbeats for that.
func TestIdleNonvoterKeepsLockThroughRelay(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for _, lease := range []time.Duration{5500 * time.Millisecond, 10 * time.Second} {
		for phase := range time.Duration(4) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				n := addIdleNonvoter(t, cell, func(o *chubby.Options) { o.SessionLease = lease })
				held := mustLock(t, n.Client, "/job").Context()
				time.Sleep(lease/3 + (phase+1)*lease/13)
				if got := n.Status().LastContact; lease < 10*time.Second && got > 100*time.Millisecond {
					t.Errorf("a holder with a lease of %v has had no heartbeat for %v", lease, got)
				}
				leader := cell.Index(cell.Leader())
				cell.Cut(leader, 3)
				cell.Cut(3, leader)
				time.Sleep(lease)
				if err := context.Cause(held); err != nil {
					t.Errorf("lease %v, phase %d: %v", lease, phase, err)
				}
			}, withoutLog)
		}
	}
}

// A nonvoter that becomes unreachable while the Raft leader tests it gets no vote.
func TestUnreachableIdleNonvoterIsNotPromoted(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		n := addIdleNonvoter(t, cell)
		time.AfterFunc(5*time.Millisecond, func() { cell.Partition([]int{3}) })
		if err := cell.Leader().AddVoter(within(t, 3*time.Second), "n3", n.Status().Members[3].Addr); err == nil {
			t.Error("an unreachable member has got a vote")
		}
	}, withoutLog)
}

// Connections between followers that a firewall has forgotten do not delay the next failover.
func TestDeadConnectionsBetweenFollowersDelayNoFailover(t *testing.T) {
	t.Parallel()
	var network *memnet.Net
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		for i := range 3 { // Each Raft leader leaves its connections behind.
			moveRaftLeader(t, cell, i)
			time.Sleep(time.Second)
		}
		network.Forget("n0", "n1")
		time.Sleep(4 * time.Second)
		if took, _ := timeFailover(t, cell, cell.Crash); took > 400*time.Millisecond {
			t.Errorf("writes paused for %v, want at most 400 ms", took)
		}
	}, withoutLog, func(o *chubby.Options) { network = o.Network.(*memnet.Host).Net() })
}

// A call that times out on an idle node blames the quorum only if the node is cut off.
func TestIdleNodeExplainsTimeouts(t *testing.T) {
	t.Parallel()
	blamesQuorum := func(err error) bool { return errors.Is(err, chubby.ErrNoQuorum) || errors.Is(err, chubby.ErrNoLeader) }
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		mustLock(t, cell.Leader().Client, "/job")
		n := addIdleNonvoter(t, cell)
		for range 10 {
			if _, err := n.Lock(within(t, 900*time.Millisecond), "/job"); err == nil || blamesQuorum(err) {
				t.Errorf("waiting for a held lock: %v", err)
			}
			if _, err := n.Set(within(t, time.Microsecond), "/a", nil); err == nil || blamesQuorum(err) {
				t.Errorf("a write without enough time: %v", err)
			}
		}
		cell.Partition([]int{3})
		if _, err := n.Get(within(t, 800*time.Millisecond), "/a"); !blamesQuorum(err) {
			t.Errorf("a read on a node that is cut off: %v", err)
		}
	}, withoutLog)
}

// After one FastGet, a process gets a small Age however rarely it reads. A remote client gets a small
// Age from every member, because it may have used another member before.
func TestAgeStaysSmallAfterFirstFastGet(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		mustSet(t, cell.Leader(), "/k", "")
		wantAge := func(c *chubby.Client, limit time.Duration) {
			t.Helper()
			if e, err := c.FastGet(t.Context(), "/k"); err != nil || e.Age > limit {
				t.Errorf("Age %v, error %v; want at most %v", e.Age, err, limit)
			}
		}
		for _, m := range cell.Leader().Status().Members {
			client := cell.DialWith(func(o *chubby.DialOptions) { o.Addrs = []string{m.Addr} })
			time.Sleep(1700 * time.Millisecond)
			wantAge(client, 250*time.Millisecond)
		}
		n := addIdleNonvoter(t, cell)
		wantAge(n.Client, 1300*time.Millisecond)
		for _, pause := range []time.Duration{5, 700, 700, 70_700} {
			time.Sleep(pause * time.Millisecond)
			wantAge(n.Client, 250*time.Millisecond)
		}
	}, withoutLog)
}
