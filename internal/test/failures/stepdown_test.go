package failures

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/internal/test/writeload"
)

// A Raft leader whose port is closed steps down before a holder on a follower loses its lock.
func TestRaftLeaderWithClosedPortStepsDown(t *testing.T) {
	for name, load := range map[string]writeload.Load{"idle": writeload.Idle, "busy": writeload.Busy} {
		t.Run(name, func(t *testing.T) {
			runFirewalled(t, 3, func(t *testing.T, c *firewalled) {
				load.Start(t, c.Cell)
				lock := c.lock(1)
				c.shutOut(closedPort)
				time.Sleep(15 * time.Second)
				if err, lost := c.write(2, time.Second), context.Cause(lock.Context()); err != nil || lost != nil {
					t.Errorf("on the healthy members, a write returns %v, and the lock has ended with %v", err, lost)
				}
			})
		})
	}
}

// A member that wins an election but cannot dial steps down, so that the healthy members serve calls.
func TestRaftLeaderWithoutDescriptorsStepsDown(t *testing.T) {
	writeload.IdleAndBusy(t, func(t *testing.T, load writeload.Load) {
		runFirewalled(t, 3, func(t *testing.T, c *firewalled) {
			load.Start(t, c.Cell)
			c.transfer("n1") // n0 keeps a connection on which it can ask n2 for a vote.
			c.failDials(noDescriptors)
			c.Crash(1)
			time.Sleep(3 * time.Second)
			c.Restart(1)
			if err := c.write(2, 2*time.Minute); err != nil {
				t.Errorf("two members are healthy, but the Raft leader is %q: %v", c.Node(2).Status().LeaderID, err)
			}
		})
	})
}

// A Raft leader keeps serving if nobody could replace it, or if its followers can still use it.
func TestRaftLeaderStaysDespiteFailingDials(t *testing.T) {
	for i, tt := range []struct {
		name  string
		size  int
		cause func(*firewalled)
	}{
		{"followers cannot dial", 3, func(c *firewalled) {
			c.shutOut(func(from, _ string) error { return dropIf(from != "n0") })
		}},
		{"two ports are closed", 3, func(c *firewalled) {
			c.shutOut(func(_, to string) error { return dropIf(to != "n2") })
		}},
		{"all ports are closed", 5, func(c *firewalled) {
			c.shutOut(func(_, _ string) error { return dropIf(true) })
		}},
		{"closed port in a pair", 2, func(c *firewalled) { c.shutOut(closedPort) }},
		{"closed port beside a dead member", 3, func(c *firewalled) { c.Crash(2); c.shutOut(closedPort) }},
		{"no descriptors beside a dead member", 3, func(c *firewalled) { c.Crash(2); c.shutOut(noDescriptors) }},
		{"connections stay open", 3, func(c *firewalled) { c.failDials(closedPort) }},
		{"port is closed for 3 s", 3, func(c *firewalled) {
			c.shutOut(closedPort)
			time.Sleep(3 * time.Second)
			c.failDials(noFault)
		}},
		{"nonvoter relays", 3, func(c *firewalled) {
			if err := c.Node(c.Add(func(o *chubby.Options) { o.Nonvoter = true })).WaitReady(c.t.Context()); err != nil {
				c.t.Fatal(err)
			}
			c.shutOut(func(from, to string) error { return dropIf(to == "n0" && from != "n3") })
		}},
	} {
		if i > 0 && (testing.Short() || !slow.Enabled()) {
			break
		}
		t.Run(tt.name, func(t *testing.T) {
			runFirewalled(t, tt.size, func(t *testing.T, c *firewalled) {
				lock, term := c.lock(0), c.Node(0).Status().Term
				tt.cause(c)
				for range 20 {
					time.Sleep(time.Second)
					if err := c.write(0, time.Second); err != nil {
						t.Fatal(err)
					}
				}
				if got, lost := c.Node(0).Status().Term, context.Cause(lock.Context()); got != term || lost != nil {
					t.Errorf("the term is %d, want %d; the lock has ended with %v", got, term, lost)
				}
			})
		})
	}
}

// A Raft leader that has stepped down in vain, beside a dead member, serves soon after the repair.
func TestCellResumesSoonAfterDialsWorkAgain(t *testing.T) {
	writeload.IdleAndBusy(t, func(t *testing.T, load writeload.Load) {
		runFirewalled(t, 3, func(t *testing.T, c *firewalled) {
			load.Start(t, c.Cell)
			c.transfer("n1")
			c.failDials(noDescriptors)
			c.Crash(1)
			time.Sleep(13 * time.Second)
			c.failDials(noFault)
			if err := c.write(0, 6*time.Second); err != nil {
				t.Error(err)
			}
		})
	})
}
