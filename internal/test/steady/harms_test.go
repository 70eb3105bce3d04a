package steady

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// harms damage a play on purpose, once, shortly after its load has begun.
var harms = []struct {
	name     string
	failover string
	do       func(x turn)
	fails    []string // Other checks may fail too.
}{
	{name: "FailedCall", fails: []string{"result"}, do: func(x turn) { must(x.Get(x, "/missing")) }},
	{name: "HangingCall", fails: []string{"hang"}, do: func(x turn) { x.Lock(x, "/held") }},
	{
		name: "EndedSessions",
		fails: []string{
			"same client's idle session", "other client's idle session",
			"same client's leadership", "other client's leadership", "warning",
		},
		do: func(x turn) {
			for s, err := range x.node.Sessions(x) {
				id := must(s, err).ID
				x.background.Go(func() { x.node.EndSession(x, id) })
			}
		},
	},
	{name: "ClosedClients", fails: []string{"same client's calls", "other client's calls"}, do: func(x turn) {
		x.client.Close()
		x.other.Close()
	}},
	{name: "SlowDisks", fails: []string{"same client's latency", "other client's latency"}, do: func(x turn) {
		for i := range x.cell.Nodes() {
			x.cell.SlowDisk(i, 150*time.Millisecond)
		}
	}},
	{name: "Partition", fails: []string{"status"}, do: func(x turn) {
		x.cell.Partition([]int{x.cell.Index(x.node)})
	}},
	{name: "Restarts", fails: []string{"connection"}, do: func(x turn) {
		for i := range 3 {
			x.cell.Kill(i)
		}
		time.Sleep(time.Second)
		for i := range 3 {
			x.cell.Restart(i)
		}
	}},
	{name: "SlowClocks", fails: []string{"end of MaxHold", "end of lease", "end of LockDelay"}, do: func(x turn) {
		for i := range x.cell.Nodes() {
			x.cell.Skew(i, -500_000)
		}
	}},
	{name: "LongerTTL", fails: []string{"end of TTL"}, do: func(x turn) {
		x.Delete(x, "/ttl")
		x.Create(x, "/ttl", nil, chubby.CreateOptions{TTL: 4 * time.Second})
	}},
	{name: "Leaks", fails: []string{"sessions left", "locks left", "waiters left", "watchers left"}, do: func(x turn) {
		s := must(x.NewSession(x, chubby.SessionOptions{}))
		must(s.Lock(x, x.path))
		x.background.Go(func() { s.Lock(x, "/held") })
		x.background.Go(func() { readFirst(x.Watch(x, "/missing", chubby.WatchOptions{})) })
	}},
	{name: "GoroutineLeak", fails: []string{"goroutines left"}, do: func(x turn) {
		for range 40 { // one for every second call of the play
			x.background.Go(func() { <-x.ctx.Done() })
		}
	}},
	{name: "Election", fails: []string{"Raft term"}, do: func(x turn) { x.cell.Leader().TransferLeadership(x, "") }},
	{name: "NoSuccessor", failover: "handover", fails: []string{"handover"}, do: func(x turn) {
		leader := x.cell.Leader()
		for _, n := range x.cell.Nodes() {
			if n != leader {
				leader.RemoveMember(x, n.Status().ID)
				x.cell.Stop(x.cell.Index(n))
			}
		}
	}},
}

// Each check fails if a real cell suffers the harm that the check looks for.
func TestChecksNoticeHarm(t *testing.T) {
	skipUnlessSlow(t)
	for _, harm := range harms {
		t.Run(harm.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := defaultSetting()
				s.Failover = harm.failover
				p := newPlay(t, row{call: func(x turn) error {
					if x.path == "/load/2" { // By the second call, checkTimers has taken its locks.
						harm.do(x)
					}
					return nil
				}}, s)
				p.harmful, p.patience = true, 3*time.Second
				p.run()
				p.requireFailed(harm.fails...)
			})
		})
	}
}

// The check of the heap fails if each call leaks a few hundred bytes.
func TestChecksNoticeGrowingHeap(t *testing.T) {
	skipUnlessSlow(t)
	synctest.Test(t, func(t *testing.T) {
		var leaked sync.Map
		p := newHeapPlay(t, row{call: func(x turn) error {
			leaked.Store(x.path, new([256]byte))
			return nil
		}})
		p.harmful = true
		p.checkHeap(2000)
		p.requireFailed("heap objects", "heap bytes")
	})
}

func skipUnlessSlow(t *testing.T) {
	t.Helper()
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
}

func (p *play) requireFailed(checks ...string) {
	p.t.Helper()
	for _, check := range checks {
		if _, failed := p.failed.Load(check); !failed {
			p.t.Errorf("the check %q has passed, want it to fail", check)
		}
	}
}
