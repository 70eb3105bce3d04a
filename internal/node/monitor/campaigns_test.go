package monitor

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func tenantPath(i int) string { return fmt.Sprint("/tenants/", i) }

// beginTenants begins n elections at now, and returns them in the form that Read takes for a leader.
func beginTenants(c *Campaigns, n int, now time.Duration) map[string]time.Duration {
	led := make(map[string]time.Duration)
	for i := range n {
		c.Begin(tenantPath(i), now)
		led[tenantPath(i)] = now
	}
	return led
}

// A standby reports its elections from the start if it has up to 100, and never if it has more.
func TestStandbyReportsZerosOnlyUpTo100Elections(t *testing.T) {
	for elections, want := range map[int]int{100: 100, 101: 0, 200: 0} {
		var c Campaigns
		beginTenants(&c, elections, 0)
		for _, now := range []time.Duration{0, 59 * time.Second, time.Hour} {
			if leading, _, _ := c.Read(now, nil); len(leading) != want {
				t.Errorf("%d elections, after %v: %d series, want %d", elections, now, len(leading), want)
			}
		}
	}
}

// A leader of many elections reports those that a slowly starting standby reports.
func TestLeaderReportsElectionsThatStandbysBeginWith(t *testing.T) {
	var leader, standby Campaigns
	ones, _, _ := leader.Read(time.Hour, beginTenants(&leader, 200, 0))
	beginTenants(&standby, 100, 0)
	zeros, _, _ := standby.Read(0, nil)
	if !slices.EqualFunc(ones, zeros, func(a, b PathValue) bool { return a.Path == b.Path }) {
		t.Errorf("the leader reports %v, and the standby %v", ones, zeros)
	}
}

// Many short elections do not hide that a process stands by in its main election.
func TestShortElectionsKeepZeroOfMainElection(t *testing.T) {
	var c Campaigns
	c.Begin("/main", 0)
	beginTenants(&c, 150, time.Hour)
	if leading, _, _ := c.Read(time.Hour, nil); !slices.Equal(leading, []PathValue{{"/main", 0}}) {
		t.Errorf("got %v, want only the zero of /main", leading)
	}
}

// The failures of an election beyond the first 100 are counted, and end no series of wins.
func TestFailuresOfAnyElectionAreCounted(t *testing.T) {
	var c Campaigns
	beginTenants(&c, 200, 0)
	_, before, _ := c.Read(time.Minute, nil)
	c.Failed(tenantPath(150), time.Minute)
	c.Failed(tenantPath(150), time.Minute)
	_, wins, failures := c.Read(time.Minute, nil)
	if want := []PathValue{{tenantPath(150), 2}}; !slices.Equal(failures, want) {
		t.Errorf("the failures are %v, want %v", failures, want)
	}
	if !slices.Equal(wins, before) {
		t.Errorf("the wins are %v, want %v", wins, before)
	}
}

// If 200 elections fail in turn, 100 counters keep rising, and make room after they have recovered.
func TestFailureCountersMakeRoomOnlyAfterRecovery(t *testing.T) {
	var c Campaigns
	beginTenants(&c, 200, 0)
	for i := range 3 * 200 {
		c.Failed(tenantPath(i%200), time.Duration(i)*time.Second)
	}
	_, _, failures := c.Read(time.Hour, nil)
	if len(failures) != 100 || slices.ContainsFunc(failures, func(f PathValue) bool { return f.Value != 3 }) {
		t.Errorf("got %v, want 100 counters at 3", failures)
	}
	c.Failed(tenantPath(199), 2*time.Hour)
	_, _, failures = c.Read(2*time.Hour, nil)
	if len(c.failed) != 100 || !slices.Contains(failures, PathValue{tenantPath(199), 1}) {
		t.Errorf("got %v, want 100 counters that include the newest failure", failures)
	}
}

// Short elections that fail create no series, unless the program keeps restarting one for a minute.
func TestShortElectionsReportOnlyRepeatedFailures(t *testing.T) {
	var c Campaigns
	beginTenants(&c, 100, 0)
	var now time.Duration
	for i := range 300 {
		now += time.Second
		for _, path := range []string{fmt.Sprint("/jobs/", i), "/restarted"} {
			end := c.Begin(path, now)
			c.Failed(path, now)
			end()
		}
	}
	if _, _, failures := c.Read(now, nil); !slices.Equal(failures, []PathValue{{"/restarted", 300}}) {
		t.Errorf("got %v, want only 300 failures of /restarted", failures)
	}
	if _, _, failures := c.Read(now+time.Minute, nil); len(failures) > 0 {
		t.Errorf("elections that are over still report %v", failures)
	}
}

// The main election's failures are counted after 120 later elections have each failed once, even if
// short elections came before the main one.
func TestTenantsDoNotHideFailuresOfMainElection(t *testing.T) {
	for _, earlierJobs := range []int{0, 100} {
		var c Campaigns
		for i := range earlierJobs {
			c.Begin(fmt.Sprint("/jobs/", i), 0)()
		}
		c.Begin("/main", 0)
		beginTenants(&c, 120, 0)
		for i := range 120 {
			c.Failed(tenantPath(i), time.Second)
		}
		for range 3 {
			c.Failed("/main", 10*time.Minute)
			c.Failed(tenantPath(119), 10*time.Minute)
		}
		_, _, failures := c.Read(10*time.Minute, nil)
		if len(c.failed) != 100 || !slices.Contains(failures, PathValue{"/main", 3}) {
			t.Errorf("after %d jobs: got %v, want 100 counters with 3 failures of /main", earlierJobs, failures)
		}
	}
}
