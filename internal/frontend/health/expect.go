package health

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/chubbygo/chubby"
)

// expectedReplicas returns the members' Options.Expect, or 0 if no member has the option. While a
// rolling update changes Expect, the smallest value counts, so that scaling down is not a failure.
func (s *survey) expectedReplicas() (expected int) {
	if slices.ContainsFunc(s.nodes, lacksJoin) { // Such replicas may have any number.
		return 0
	}
	for _, n := range s.nodes {
		if e, err := strconv.Atoi(n.Settings["Expect"]); err == nil && e > 0 && (expected == 0 || e < expected) {
			expected = e
		}
	}
	return expected
}

// findMissingReplicas reports a cell that has fewer members than Expect. A cell without disks
// removes a dead member, so no other check notices that the replica is gone.
func (s *survey) findMissingReplicas() []Finding {
	expected := s.expectedReplicas()
	missing := expected - len(s.members)
	if s.leaderID == "" || len(s.members) == 0 || missing <= 0 {
		return nil
	}
	verb, list := "are", "check the supervisor and the logs of the replicas that stopped"
	if missing == 1 {
		verb = "is"
	}
	if s.inPods() {
		list = "`kubectl get pods` shows which pods are pending or crashing"
	}
	start := "start "
	if slices.ContainsFunc(s.members, member.hasJoinRisk) {
		start = "fix the risk that chubby doctor reports for Join, and then start "
	}
	return []Finding{{
		Kind: Missing,
		Text: fmt.Sprintf("%d of %d expected replicas %s missing", missing, expected, verb),
		Cure: start + countWithNoun(missing, "more replica", "more replicas") + ". " +
			"A new replica joins automatically; if none starts, " + list + ". " +
			"If you scaled down on purpose, lower Expect (CHUBBY_EXPECT) on all replicas",
	}}
}

// inPods reports whether the nodes run in Kubernetes, where advice about pods applies.
func (s *survey) inPods() bool {
	return slices.ContainsFunc(slices.Concat(s.nodes, s.freshNodes), func(n chubby.Status) bool { return n.InPod })
}

// needsExpect reports whether node n waits for a cell that nobody will bootstrap, because n lacks
// Expect and no node has Peers.
func (s *survey) needsExpect(n *chubby.Status) bool {
	mayHavePeers := func(other chubby.Status) bool { return !other.LacksExpect && other.Settings["Expect"] == "" }
	return n.LacksExpect && len(s.nodes) == 0 && !slices.ContainsFunc(s.freshNodes, mayHavePeers)
}
