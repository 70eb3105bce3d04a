package health

import (
	"slices"
	"time"

	"github.com/chubbygo/chubby"
)

// minContactTimeout covers the second between two heartbeats to an idle nonvoter.
const minContactTimeout = 1200 * time.Millisecond

// ContactTimeout returns how long in total the caller should keep asking for new responses, or 0 if
// these responses show which members run. waited is as in [View].
//
// A member that the caller cannot reach may be behind a firewall, or may have stopped a moment ago.
// Only the next heartbeat tells these apart. A guess is not enough, because a script takes HEALTHY as
// permission to stop the next member.
func ContactTimeout(answers []chubby.Probed, waited time.Duration) time.Duration {
	s := newSurvey(answers, View{Waited: waited})
	if s.onlyOneFollowerAnswered() || !slices.ContainsFunc(s.members, func(m member) bool { return m.unconfirmed }) {
		return 0
	}
	// A voter gets four heartbeats in each HeartbeatTimeout. Without that setting the minimum applies.
	n := s.bestInformedNode()
	heartbeat, _ := time.ParseDuration(n.Settings["HeartbeatTimeout"])
	return min(max(heartbeat/3, 2*n.Slow.Answer, minContactTimeout), time.Minute)
}

// wasHeardWhileWaiting reports whether the cell has heard from m within View.Waited. It compares only
// durations, so the machines' clocks need not agree.
func (s *survey) wasHeardWhileWaiting(m chubby.Member) bool {
	if m.ID == s.leaderID {
		return slices.ContainsFunc(s.nodes, func(n chubby.Status) bool {
			return n.LeaderID == m.ID && n.LastContact < s.view.Waited
		})
	}
	// Until a member has acknowledged an entry, LastContact may count from the Raft leader's election.
	return m.AppliedIndex > 0 && m.LastContact < s.view.Waited
}
