package failures

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/health"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// outcome is what an operator sees 90 s after a failure.
type outcome struct {
	state health.State
	says  string // a substring of the output of chubby status
	// Conditions on the largest value that any replica reports, by metric name without "chubby_".
	metrics map[string]bound
	alerts  string // all alerts that fire if the failure lasts, without "Chubby"
	mayAlso string // an alert that fires in some runs, depending on timing
}

var (
	recovered = outcome{
		state: health.Healthy, says: "leads " + election,
		metrics: map[string]bound{"failures_tolerated": is(1), "election_leading": is(1), "election_stopping_seconds": absent},
	}
	memberUnreachable = outcome{
		state: health.Degraded, says: "2 of 3 voters answer",
		metrics: map[string]bound{"failures_tolerated": is(0), "member_silent_seconds": above(60), "election_leading": is(1)},
		alerts:  "MemberSilent NoFailureTolerated",
	}
	replicaMissing = outcome{
		state: health.Degraded, says: "1 of 3 expected replicas is missing",
		metrics: map[string]bound{"failures_tolerated": is(0), "replicas_missing": is(1), "election_leading": is(1)},
		alerts:  "ReplicasMissing NoFailureTolerated",
	}
	quorumLost = outcome{
		state: health.NoMajority, says: "1 of 3 voters answer",
		metrics: map[string]bound{"has_leader": is(0), "election_leading": is(0)},
		alerts:  "NoLeader NodeWithoutLeader NobodyLeads",
	}
	notBootstrapped = outcome{
		state: health.Waiting, says: "in no cell yet",
		metrics: map[string]bound{"has_leader": is(0), "election_leading": is(0), "epoch": absent},
		alerts:  "NoLeader NodeWithoutLeader NobodyLeads",
	}
)

func (o outcome) andAlerts(more string) outcome {
	o.alerts += " " + more
	return o
}

type failure struct {
	name     string
	cause    func(s *monitored)
	disks    outcome
	diskless outcome // the zero value means the same as disks

	options   []func(*chubby.Options)
	onlyDisks bool
	harmless  bool // the service recovers without an operator
}

// failures lists the cases of docs/failures.md, except for two. Package elections covers a leader that
// deadlocks while its context is live, and package celltest covers a disk that was restored from a
// snapshot.
var failures = []failure{
	{name: "rolling update", harmless: true, disks: recovered, cause: (*monitored).update},
	{name: "leader crashes and restarts", harmless: true, disks: recovered, cause: func(s *monitored) {
		i := s.leader()
		s.Kill(i, s.Cell.Kill)
		s.pass(scrapeInterval)
		s.restart(i)
	}},
	{name: "leader freezes", harmless: true, disks: recovered, cause: func(s *monitored) {
		s.Freeze(s.leader(), 20*time.Second)
	}},
	{name: "leader crashes and stays down", disks: memberUnreachable, diskless: replicaMissing, cause: func(s *monitored) {
		s.Kill(s.leader(), s.Cell.Kill)
	}},
	{name: "machine of the leader dies", disks: memberUnreachable, diskless: replicaMissing, cause: func(s *monitored) {
		s.Kill(s.leader(), s.Cell.Crash)
	}},
	{
		name:     "leader is cut off",
		cause:    func(s *monitored) { s.Cell.Partition([]int{s.leader()}) },
		disks:    memberUnreachable.andAlerts("NodeWithoutLeader"),
		diskless: replicaMissing.andAlerts("NodeWithoutLeader"),
	},
	{
		name: "leader ignores its cancelled context",
		cause: func(s *monitored) {
			s.hangs.Store(true)
			ctx, cancel := context.WithTimeout(s.Context(), 10*time.Second)
			defer cancel()
			if err := s.Cell.Node(0).Switchover(ctx, election, ""); !errors.Is(err, chubby.ErrUncertain) {
				s.Fatalf("Switchover returns %v, want ErrUncertain", err)
			}
		},
		disks: outcome{
			state: health.Degraded, says: "is stuck as the leader of " + election,
			metrics: map[string]bound{"election_stopping_seconds": above(60)},
			alerts:  "LeaderStuck",
		},
	},
	{
		name:  "every new leader fails",
		cause: func(s *monitored) { close(s.fails) },
		disks: outcome{
			state: health.Healthy, says: "leaders in the last 10 minutes", // the cell itself works
			metrics: map[string]bound{"election_wins_total": above(5)},
			alerts:  "LeaderChangesOften",
			mayAlso: "NobodyLeads",
		},
	},
	{name: "standby stays down", disks: memberUnreachable, diskless: replicaMissing, cause: func(s *monitored) {
		s.Kill((s.leader()+1)%3, s.Cell.Stop)
	}},
	{name: "two replicas die", disks: quorumLost, diskless: notBootstrapped, cause: func(s *monitored) {
		s.Kill(0, s.Cell.Crash)
		s.Kill(1, s.Cell.Crash)
	}},
	{
		name:  "all replicas are cut off from each other",
		cause: func(s *monitored) { s.Cell.Partition([]int{0}, []int{1}, []int{2}) },
		disks: outcome{
			state: health.NoLeader, metrics: quorumLost.metrics, alerts: quorumLost.alerts,
		},
	},
	{
		name:  "all replicas are down",
		cause: (*monitored).crashAll,
		disks: outcome{state: health.Unreachable, metrics: map[string]bound{"has_leader": absent}, alerts: "Gone"},
	},
	{
		name: "all replicas restart", harmless: true,
		cause: func(s *monitored) {
			s.crashAll()
			for i := range 3 {
				s.restart(i)
			}
		},
		disks: recovered, diskless: recovered.andAlerts("FoundedAnew"),
	},
	{name: "cell does not bootstrap", disks: notBootstrapped, cause: func(s *monitored) {
		for i := range 3 {
			s.Kill(i, func(i int) { s.Cell.Wipe(i, false) })
		}
		s.restart(0)
		s.restart(1)
	}},
	{
		name:  "two cells",
		cause: (*monitored).startSecondCell,
		disks: outcome{
			state: health.Degraded, says: "is in another cell",
			metrics: map[string]bound{"election_leading": is(1)},
			alerts:  "TwoCells FoundedAnew NoFailureTolerated", // the second cell has one voter
		},
	},
	{
		name: "disks are nearly full", onlyDisks: true,
		cause: func(s *monitored) {
			for i := range 3 {
				s.Cell.SetFree(i, 60e6)
			}
		},
		disks: outcome{
			state: health.Refusing, says: "60 MB left",
			metrics: map[string]bound{"limit_reached": is(1), "disk_free_bytes": is(60e6), "refused_total": above(0)},
			alerts:  "LittleDisk LimitReached Refuses",
		},
	},
	{
		name: "every snapshot for a voter fails", onlyDisks: true,
		options: []func(*chubby.Options){withShortLog},
		cause:   (*monitored).failSnapshots,
		disks: outcome{
			state: health.Degraded, says: "gets heartbeats but no log entries",
			metrics: map[string]bound{"member_stalled": is(1), "failures_tolerated": is(0), "election_leading": is(1)},
			alerts:  "MemberStalled NoFailureTolerated",
		},
	},
	{
		name: "disk is slow", onlyDisks: true,
		cause: func(s *monitored) { s.Cell.SlowDisk(s.raftFollower(), 1200*time.Millisecond) },
		disks: outcome{
			state: health.Degraded, says: "a write to the disk of",
			metrics: map[string]bound{"disk_write_seconds": above(1), "election_leading": is(1)},
			alerts:  "SlowDisk",
		},
	},
	{
		name: "all disks are slow", onlyDisks: true,
		cause: func(s *monitored) {
			for i := range 3 {
				s.Cell.SlowDisk(i, 1500*time.Millisecond)
			}
		},
		disks: outcome{
			state: health.Degraded, says: "a write to the disk of",
			metrics: map[string]bound{"disk_write_seconds": above(1), "election_leading": is(1), "election_wins_total": is(1)},
			alerts:  "SlowDisk",
		},
	},
	{name: "disk is lost", onlyDisks: true, disks: memberUnreachable.andAlerts("NodeWithoutLeader"), cause: func(s *monitored) {
		i := s.raftFollower()
		s.Kill(i, func(i int) { s.Cell.Wipe(i, false) })
		s.restart(i)
	}},
	{
		name:  "CPUs are saturated", // a node notices this by the slow responses of the other nodes
		cause: func(s *monitored) { s.Cell.Delay(400*time.Millisecond, 420*time.Millisecond) },
		disks: outcome{
			state: health.Healthy, says: "chubby doctor", // the cell works, so the finding is advice
			metrics: map[string]bound{"slow_answer_seconds": above(0), "election_leading": is(1)},
			alerts:  "SlowAnswers",
			mayAlso: "LeaderChanges",
		},
	},
}

// The status report and the metrics of a three-replica service reveal failures that need an
// operator, such as a dead replica, a lost quorum or a full disk.
func TestFailuresShowInStatusMetricsAndAlerts(t *testing.T) {
	// By default, each failure runs once: without disks, unless it needs them.
	both := !testing.Short() && (slow.Enabled() || *promtool != "")
	for _, f := range failures {
		if f.onlyDisks || both {
			t.Run(f.name+"/disks", func(t *testing.T) { f.run(t, true, f.disks) })
		}
		if f.onlyDisks {
			continue
		}
		if f.diskless.state == "" {
			f.diskless = f.disks
		}
		t.Run(f.name+"/no disks", func(t *testing.T) { f.run(t, false, f.diskless) })
	}
}

func (f failure) run(t *testing.T, disks bool, want outcome) {
	t.Parallel()
	var recorded *recording
	synctest.Test(t, func(t *testing.T) {
		s := startService(t, disks, f.options...)
		f.cause(s)
		s.pass(90 * time.Second)

		report := s.status()
		if report.State != want.state || !strings.Contains(report.Text(), want.says) {
			t.Errorf("status says\n%s\nwant %s and %q", report.Text(), want.state, want.says)
		}
		warns := !report.OK() || slices.ContainsFunc(report.Findings, func(f health.Finding) bool {
			return f.Kind == health.Application || f.Kind == health.SlowAnswers
		})
		if warns == f.harmless || !f.harmless && want.alerts == "" {
			t.Errorf("status warns: %t, and the alerts are %q, but harmless is %t", warns, want.alerts, f.harmless)
		}
		for _, name := range slices.Sorted(maps.Keys(want.metrics)) {
			if got := s.largest("chubby_" + name); !want.metrics[name].holds(got) {
				t.Errorf("chubby_%s is %v, want %s", name, got, want.metrics[name].text)
			}
		}
		if *promtool != "" {
			s.pass(longestAlert)
		}
		recorded = &s.recording
	})
	if *promtool != "" && !t.Failed() {
		recorded.checkAlerts(t, strings.Fields(want.alerts), want.mayAlso)
	}
}
