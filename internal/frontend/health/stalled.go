package health

import (
	"slices"
	"time"

	"github.com/chubbygo/chubby"
)

// busyLeaderDelay is the scheduler delay of a Raft leader from which a normal request can take
// seconds. A follower cannot tell that from a fault, so it may report itself as stalled.
const busyLeaderDelay = 100 * time.Millisecond

const networkFaults = " for a wrong MTU, packet loss or a saturated link"

// findStalledMembers reports members that get heartbeats but no log, and members whose calls keep
// failing.
func (s *survey) findStalledMembers() []Finding {
	busyLeader := s.leader != nil && s.leader.Slow.Cause == chubby.SlowProcess &&
		s.leader.Slow.Scheduler >= busyLeaderDelay
	var withoutLog, stalled []string
	for _, m := range s.members {
		switch {
		case !m.Answers: // findSilentMembers reports the member
		case m.getsNoLog:
			withoutLog = append(withoutLog, m.ID)
		case m.status != nil && m.status.Stalled && m.status.LeaderID == s.leaderID && (m.Leader || !busyLeader):
			stalled = append(stalled, m.ID)
		}
	}
	var all []Finding
	if len(withoutLog) > 0 {
		all = append(all, s.describeMissingLog(withoutLog))
	}
	if len(stalled) > 0 {
		all = append(all, s.describeFailingCalls(stalled))
	}
	return all
}

func (s *survey) describeMissingLog(ids []string) Finding {
	suspects := joinNames(ids)
	if s.otherFollowerID(ids) == "" { // no voter shows that the Raft leader can send entries
		suspects = Escape(s.leaderID) + ", and then of " + suspects + ","
	}
	return Finding{
		Kind: Stalled,
		Text: joinNames(ids) + singularOrPlural(ids, " gets", " get") +
			" heartbeats but no log entries from the Raft leader " + Escape(s.leaderID),
		Cure: "check the network of " + suspects + networkFaults + ". Do not stop another member until that is fixed",
	}
}

func (s *survey) describeFailingCalls(ids []string) Finding {
	leader := Escape(s.leaderID)
	f := Finding{
		Kind: Stalled,
		Text: "calls keep timing out or hanging on " + joinNames(ids) +
			"; the fault is probably on the host of the Raft leader " + leader,
		Cure: "check the network of " + leader + networkFaults + ", and check its load",
	}
	if len(ids) == 1 && ids[0] != s.leaderID { // the other members may just make no calls
		f.Text += " or of " + Escape(ids[0])
		f.Cure = "check the network of " + leader + " and " + Escape(ids[0]) + networkFaults
	}
	// A single stalled follower must not take over, because its own host may have the fault.
	successor := s.otherFollowerID(ids)
	if successor == "" && len(ids) > 1 {
		successor = s.otherFollowerID(nil)
	}
	if successor != "" {
		f.Cure += ". First move the Raft leadership, unless you have just done so:"
		f.Type = []string{s.view.commandLine("transfer", successor)}
	}
	return f
}

// otherFollowerID returns a voting follower that gets the log and is not in except, or "".
func (s *survey) otherFollowerID(except []string) string {
	for _, m := range s.members {
		if m.Voter && m.Answers && !m.Leader && !m.getsNoLog && !slices.Contains(except, m.ID) {
			return m.ID
		}
	}
	return ""
}
