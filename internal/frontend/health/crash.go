package health

import (
	"slices"
	"strings"
)

// crashLine says which members are covered by ReleaseOnCrash. It is "" if nobody uses the option.
func (s *survey) crashLine() string {
	var covered, uncovered, parts []string
	lifelines, crashed := 0, 0
	for i := range s.nodes {
		n := &s.nodes[i]
		lifelines += n.Lifelines
		crashed = max(crashed, n.Crashed)
		if n.Crash.Covered {
			covered = append(covered, n.ID)
		} else if n.Crash.Set {
			uncovered = append(uncovered, n.ID)
		}
	}
	if len(covered) > 0 {
		parts = append(parts, list(covered)+" covered")
	}
	if len(uncovered) > 0 {
		parts = append(parts, list(uncovered)+" not covered")
	}
	if lifelines > 0 {
		parts = append(parts, plural(lifelines, "lifeline", "lifelines"))
	}
	if crashed > 0 {
		parts = append(parts, plural(crashed, "session", "sessions")+" ended by a crash in the last hour")
	}
	return strings.Join(parts, "; ")
}

// uncovered tells of processes with ReleaseOnCrash whose crash would cost a lease all the same.
func (s *survey) uncovered() []Finding {
	const cure = "a lifeline needs Linux at both ends, and a connection to a member's own address, without NAT or a proxy"
	var all []Finding
	var hosts []string
	for i := range s.nodes {
		n := &s.nodes[i]
		hosts = append(hosts, n.UncoveredClients...)
		if n.Ready && n.Crash.Set && !n.Crash.Covered { // other findings tell why a node is not ready
			text := "a crash of " + Plain(n.ID) + " frees its locks only after their lease: " + Plain(n.Crash.Trouble)
			all = append(all, Finding{Kind: Uncovered, Advice: true, Text: text, Cure: cure})
		}
	}
	if len(hosts) > 0 {
		slices.Sort(hosts)
		text := "clients that come from " + list(slices.Compact(hosts)) + " have no lifeline: a proxy or NAT is in between"
		all = append(all, Finding{Kind: Uncovered, Advice: true, Text: text, Cure: cure})
	}
	return all
}
