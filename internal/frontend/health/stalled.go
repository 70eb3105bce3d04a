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
	spare, _ := s.countSpareVoters()
	switch {
	case len(ids) == 1 && ids[0] != s.leaderID:
		// The other members may just make no calls. If the follower's own host has the fault, then that
		// follower must not take over, and stopping the Raft leader would stop the cell.
		f.Text += " or of " + Escape(ids[0])
		f.Cure = "check the network of " + leader + " and " + Escape(ids[0]) + networkFaults
		if successor := s.otherFollowerID(ids); successor != "" {
			f.Cure = s.adviseLocalTransfer(successor) + ". If the calls work afterwards, check the network of " +
				leader + networkFaults + ". Otherwise do not transfer again, and check that of " + Escape(ids[0])
		}
	case spare > 0 && len(ids) > 1:
		// On a saturated link, the successor may not catch up in time.
		f.Cure = s.adviseLocalTransfer() + "; if that fails, stop " + leader + ". Then " + f.Cure
	}
	return f
}

// adviseLocalTransfer says to run transfer with args on the Raft leader's host, because from another
// host it would need the connections that fail. The command keeps the user's flags, such as the
// cell's name and secret. If those include --addrs, the later one wins.
func (s *survey) adviseLocalTransfer(args ...string) string {
	command := s.view.commandLine("transfer --addrs "+Quote(s.memberAddr(s.leaderID)), args...)
	return "on the host of " + Escape(s.leaderID) + ", run " + Escape(command)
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
