package failures

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// rareHeartbeats makes idle minutes cheap.
func rareHeartbeats(o *chubby.Options) {
	o.HeartbeatTimeout, o.SessionLease = 2*time.Second, time.Minute
}

// expectNoRisk lets d pass, and fails the test if a node reports a risk meanwhile.
func (c *firewalled) expectNoRisk(d time.Duration) {
	c.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(5 * time.Second) {
		for _, n := range c.Nodes() {
			if s := n.Status(); len(s.Risks) > 0 {
				c.t.Fatalf("%s reports %v", s.ID, s.Risks)
			}
		}
	}
}

// Followers report a firewall between them until its repair, also after they have lost the Raft leader.
func TestFirewallBetweenFollowersIsReported(t *testing.T) {
	runFirewalled(t, 3, func(t *testing.T, c *firewalled) {
		expectReports := func() {
			t.Helper()
			for i, other := range map[int]string{1: "n2", 2: "n1"} {
				got := c.Node(i).Status().Risks
				if len(got) != 1 || got[0].Option != "Network" || !strings.HasPrefix(got[0].Cause, other+" is running") {
					t.Errorf("n%d reports %v, want a risk for Network that names %s", i, got, other)
				}
			}
		}
		c.failDials(func(from, to string) error { return dropIf(from != "n0" && to != "n0") })
		c.net.Reset("n1", "n2")
		time.Sleep(8 * time.Minute)
		expectReports()
		if s := c.Node(0).Status(); len(s.Risks) > 0 || s.Tolerated != 1 {
			t.Errorf("the Raft leader reports %v and tolerates %d failures, want no risk and 1", s.Risks, s.Tolerated)
		}
		c.Crash(0)
		time.Sleep(time.Minute)
		expectReports()
		c.failDials(noFault)
		time.Sleep(2 * time.Minute)
		c.expectNoRisk(time.Second)
	}, rareHeartbeats)
}

// A dial that fails for a passing reason, or for a reason with its own report, is no risk.
func TestHarmlessDialFailuresAreNotReported(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("each case takes nine minutes of virtual time")
	}
	for name, cause := range map[string]func(*firewalled){
		"dead member":   func(c *firewalled) { c.Crash(1) },
		"frozen member": func(c *firewalled) { c.Stall(1); c.t.Cleanup(func() { c.Resume(1) }) },
		"relay":         func(c *firewalled) { c.Cut(0, 1); c.Cut(1, 0) },
		"slow members":  func(c *firewalled) { c.Delay(400*time.Millisecond, 420*time.Millisecond) },
		"lost packets": func(c *firewalled) {
			var dials atomic.Int64
			c.failDials(func(from, to string) error { return dropIf(from == "n1" && to == "n2" && dials.Add(1) < 9) })
		},
		"rolling restart": func(c *firewalled) {
			for i := range 3 {
				c.Stop(i)
				c.expectNoRisk(20 * time.Second)
				c.Restart(i)
				c.expectNoRisk(20 * time.Second)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runFirewalled(t, 3, func(_ *testing.T, c *firewalled) {
				time.Sleep(280 * time.Second) // until shortly before the first check
				cause(c)
				c.expectNoRisk(4 * time.Minute)
			}, rareHeartbeats)
		})
	}
}
