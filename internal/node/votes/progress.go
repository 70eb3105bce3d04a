package votes

import "time"

// A lagging voter counts for the quorum without helping to commit, so a nonvoter must first show
// that it keeps up with the log. The Raft leader measures this in catch-up rounds (Raft thesis
// §4.2.1). A round begins at a check, and ends at the first check at which the member has all that
// was committed when the round began.
//
// Most members end each round at the next check. Under steady writes, a member with a slow disk or a
// long round trip never does, although it falls no further behind. So a round may be late, but not
// later than the rounds before it.

const (
	keptUpRounds = 3 // how many rounds in a row a nonvoter must end in time before it gets a vote

	// A round may take this many checks and this long, but always one check.
	roundChecksMax = 5
	roundTimeMax   = time.Second
)

// Progress is what the checks have shown of how a member follows the log.
type Progress struct {
	KeptUp int // rounds in a row of which none was later than the rounds before it

	due     uint64 // the log index that ends the current round
	late    int    // checks that the current round has missed; 0 if the last check ended a round
	maxLate int    // the most checks that a round has missed, since the last one that failed
}

// countRound updates the Progress of m at a check. due is the commit index at the previous check.
func (t Table) countRound(m *Member, due uint64) {
	if m.late == 0 {
		m.due = due
	}
	behind := m.Match < m.due
	overdue := m.late+1 >= min(roundChecksMax, int(roundTimeMax/t.Heartbeat))
	switch {
	case !m.heardWithin(t.Patience), behind && overdue:
		m.Progress = Progress{}
	case behind:
		m.late++
	case m.late > m.maxLate: // The member may be falling further behind, so the count restarts.
		m.Progress = Progress{KeptUp: 1, maxLate: m.late}
	default:
		m.KeptUp, m.late = m.KeptUp+1, 0
	}
}

// BeginTest records that the entry at index was written to test the member's disk.
func (m *Member) BeginTest(now time.Time, index uint64) {
	m.TestedAt, m.testIndex = now, index
	// A slow member keeps its count, because three of its rounds can take longer than CatchUp.
	if m.maxLate == 0 {
		m.KeptUp = 0
	}
}

// keepsUp reports whether m follows the log at a steady distance. The result does not change in the
// middle of a round that is as late as usual, so a slow candidate does not make a zone's quota flap.
func (t Table) keepsUp(m Member) bool {
	return m.KeptUp >= keptUpRounds && m.late <= m.maxLate && m.Match >= m.testIndex && m.heardWithin(t.Patience)
}

// isMidRound reports whether m is in the middle of a late round. It is not promoted then, because a
// slow disk cannot be told from one that has just begun to hang.
func (m Member) isMidRound() bool { return m.late > 0 }

// promote gives a vote to a candidate, or waits for the end of the candidate's round.
func promote(candidate Member) Change {
	if candidate.isMidRound() {
		return Change{Do: Wait}
	}
	return Change{Do: Promote, Server: candidate.ID}
}
