package votes

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// pendingMax is how soon a change of votes must be due to count as pending. AutoReplace may be
// hours, and no startup probe waits for that long.
const pendingMax = time.Minute

// IsReady reports whether the new member server may report that it is ready, after which a rolling
// update stops the next voter. The rule is the same for every topology: the cell would survive the
// loss of one more voter, or no pending change of votes would make it so.
//
// alive has the voters that have responded since server asked. All other voters count as dead,
// whatever their rows say, because the update may have killed a voter a moment ago. The voters of
// the table must be committed. In a healthy cell, the question takes two round trips.
//
// These are the results of the rule:
//
//   - Three voters, or two and a witness, and all respond: ready.
//   - Without disks, one of four is dead, or three of seven: the member waits about 2 s, until the
//     dead voters are demoted.
//   - Two voters, and a third replica is on trial: the member waits until that replica votes.
//   - With disks, one of four is dead: the member waits if AutoReplace will remove that voter within
//     pendingMax, or until an operator removes it. Otherwise it is ready, although no voter may fail.
//   - Two voters without a witness: ready, because waiting would not help.
func (t Table) IsReady(server raft.ServerID, alive []raft.ServerID) bool {
	t.Members = slices.Clone(t.Members)
	for i := range t.Members {
		if m := &t.Members[i]; m.Voter {
			m.assumeReachable(witness.Is(m.ID) || slices.Contains(alive, m.ID) && !(t.Diskless && m.Leaves))
		}
	}
	// Without a quorum, too few voters have responded to tell what the cell could do.
	return t.hasMajority() && (t.toleratesFailure() || !t.afterTimers(server).comesToTolerateFailure())
}

// assumeReachable overrides what the Raft leader has observed of the member.
func (m *Member) assumeReachable(reachable bool) {
	if m.Answers != reachable {
		m.Liveness = Liveness{Answers: reachable}
	}
	m.Heard, m.Silent = reachable, 0
}

// toleratesFailure reports whether the cell keeps its quorum if one more voter fails. A witness
// helps only beside three nodes or fewer, and only while its register works.
func (t Table) toleratesFailure() bool {
	voters, lost := t.countVoters("", t.answers)
	hasWitness := slices.ContainsFunc(t.Members, func(m Member) bool { return witness.Is(m.ID) })
	failures := len(lost) + 1
	if hasWitness && (!t.HasRegister || t.Witness.Down || voters > 4) {
		failures++
	}
	return 2*failures < voters
}

// afterTimers returns the table as it will be if no member fails or returns: the trials have ended,
// the nonvoters have caught up, and the unreachable voters are due for demotion. It leaves out the
// nonvoters that are not expected to become able to vote. It overwrites the rows of t.
func (t Table) afterTimers(asker raft.ServerID) Table {
	horizon := max(pendingMax, returnHeartbeats*t.Heartbeat)
	members := t.Members[:0]
	for _, m := range t.Members {
		if !m.Voter {
			if !t.mayCatchUp(m, horizon) {
				continue
			}
			if t.Diskless {
				// A member that has not described itself yet may want a vote. The asker does not, or
				// it would still be waiting for that vote.
				m.WantsVote = m.WantsVote || m.TrialEnds.IsZero() && m.ID != asker
			} else {
				m.WantsVote = t.Now.Sub(m.AskedAt) < 2*t.CatchUp // A waiting member asks again by then.
			}
			m.assumeReachable(true)
			m.Progress, m.TestedAt, m.testIndex = Progress{KeptUp: keptUpRounds}, t.Now, 0
		}
		m.TrialEnds, m.Lasts, m.Replaced = t.Now, m.Lasts+horizon, false
		members = append(members, m)
	}
	t.Members = members
	return t
}

// mayCatchUp reports whether the nonvoter m keeps up with the log, or has had less than limit to do
// so. The limit keeps a nonvoter with a hanging disk from delaying other members forever.
func (t Table) mayCatchUp(m Member, limit time.Duration) bool {
	known := min(t.Now.Sub(t.Opened), t.Now.Sub(m.AddedAt))
	reachable := t.answers(m) || !m.Heard && known < t.Gone
	return !m.Leaves && (t.keepsUp(m) || reachable && known < limit)
}

// comesToTolerateFailure makes the Raft leader's own changes in t, and reports whether they lead to a
// cell that tolerates a failure. It uses the functions that decide the real changes, so readiness
// needs no case for any topology.
func (t Table) comesToTolerateFailure() bool {
	for range 3 * len(t.Members) { // A member is promoted, demoted and removed at most once.
		c := t.nextPending()
		i := slices.IndexFunc(t.Members, func(m Member) bool { return m.ID == c.Server })
		switch c.Do {
		case Promote, Demote:
			t.Members[i].Voter = c.Do == Promote
		case Remove:
			t.Members = slices.Delete(t.Members, i, i+1)
		case FoundWitness:
			return t.Members[i].Answers && !t.Witness.Down
		default:
			return false
		}
		if t.toleratesFailure() {
			return true
		}
	}
	return false
}

// nextPending returns the next change that needs no operator, in a table from afterTimers.
func (t Table) nextPending() Change {
	if c := t.nextUpkeep(); c.IsEntry() {
		return c
	}
	for _, m := range t.Members {
		if !t.Diskless && !m.Voter && m.WantsVote {
			if c, err := Next(t, Request{Goal: Vote, Server: m.ID, Began: t.Now}); err == nil {
				return c
			}
		}
	}
	return t.nextForWitness("")
}
