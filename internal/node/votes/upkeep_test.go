package votes

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/rule"
)

// tableOf returns a table with one member per letter. A member's ID is its position, and the first
// member is the Raft leader. A member is on trial until its process has run long enough to count as
// stable.
//
// Voters are T (passed its trial), U (on trial), Q (briefly unreachable), S (unreachable long
// enough to be demoted), D (dead) and O (dead for longer than D).
//
// Nonvoters are t and u (like T and U, and they want a vote), r (like t, but reachable for a long
// time), n (wants no vote), s (a spare that can replace a dead voter), w (a spare that has waited
// longer than s) and d (dead).
func tableOf(letters string, rules Rules) Table {
	t := Table{Rules: rules, Now: testNow, Leader: "0"}
	for i, c := range letters {
		in := func(set string) bool { return strings.ContainsRune(set, c) }
		m := Member{ID: raft.ServerID(fmt.Sprint(i)), Voter: c < 'a', WantsVote: in("tur"), TrialEnds: testNow}
		if !in("QSDOd") {
			m.Heard, m.Answers, m.KeptUp, m.TestedAt = true, true, keptUpRounds, testNow
		}
		switch {
		case in("Uu"):
			m.TrialEnds = testNow.Add(time.Second)
		case in("S"):
			m.Lasts = demoteAfter
		case in("Dsdr"):
			m.Lasts = replaceAfter
		case in("Ow"):
			m.Lasts = 2 * replaceAfter
		}
		t.Members = append(t.Members, m)
	}
	return t
}

// Given the health of each member, the Raft leader decides which member to promote, demote or
// remove next, for example by demoting an unreachable voter when a replacement is waiting.
func TestLeaderChoosesMembershipChangeByMemberHealth(t *testing.T) {
	const disks, nothing = 0, "a look at the members"
	for _, c := range []struct {
		name, members string
		expect        int
		want          string
	}{
		{"one newcomer beside three", "TTTu", 3, "the vote of 3"},
		{"a second one waits", "TTTUu", 3, nothing},
		{"also when the first has replaced a voter", "TTUu", 3, nothing},
		{"until its trial ends", "TTUt", 3, "the vote of 3"},
		{"two newcomers could replace half of four", "TTTTUu", 4, nothing},
		{"but not of five", "TTTTUu", 5, "the vote of 5"},
		{"a newcomer could replace the only voter", "Tu", 1, nothing},
		{"the cell lacks voters", "TUu", 3, "the vote of 2"},
		{"the tried candidate comes first", "TTTut", 3, "the vote of 4"},
		{"seven voters are enough", "TTTTTTTt", 7, nothing},
		{"no vote beside a quiet voter", "TTQt", 3, nothing},
		{"a cell of three keeps a silent voter", "TTSn", 3, nothing},
		{"unless a candidate waits", "TTSu", 3, "taking the vote of 2"},
		{"a cell of five demotes without a candidate", "TTTSS", 3, "taking the vote of 3"},
		{"so does an even cell", "TTTS", 3, "taking the vote of 3"},
		{"unless it can grow", "TTTSt", 3, "the vote of 4"},
		{"not by a second doubtful voter", "TTTSu", 3, "taking the vote of 3"},
		{"a member that is back gets the eighth vote", "TTrTTTTT", 3, "the vote of 2"},
		{"when it has answered for a while", "TTtTTTTT", 3, nothing},
		{"and then the last voter loses its vote", "TTTTTTTT", 3, "taking the vote of 7"},
		{"a dead voter without a disk goes", "TTDs", 3, "removing 2"},
		{"so does a nonvoter", "TTTd", 3, "removing 3"},
		{"not without a majority", "TDDd", 3, nothing},

		{"a dead voter with a disk stays", "TTDd", disks, nothing},
		{"the spare that has waited longer gets the vote", "TTTDOsw", disks, "the vote of 6"},
		{"the voter that is dead for longer goes", "TTTDOsT", disks, "removing 4"},
	} {
		got, err := Next(tableOf(c.members, testRules(c.expect != disks, c.expect)), Request{})
		if got.String() != c.want || err != nil {
			t.Errorf("%s: %s gives %v, %v, want %s", c.name, c.members, got, err, c.want)
		}
	}
}

// In a cell of up to seven voters, replacing dead voters never lowers the number of further
// failures that the cell can survive.
func TestLargeCellReplacesDeadVotersSafely(t *testing.T) {
	// The test tries cells of up to ten members. Each step is one membership change, and the steps
	// must come to an end. The number may drop only in a cell that has too many voters.
	try := func(letters string, rules Rules) {
		cell := tableOf(letters, rules)
		count := func() (voters, margin int) {
			voters, silent := cell.countVoters("", cell.answers)
			return voters, voters - len(silent) - (voters/2 + 1)
		}
		for step := 0; ; step++ {
			voters, margin := count()
			c := cell.nextUpkeep()
			if c.Do == Nothing {
				has := func(voter bool) bool {
					return slices.ContainsFunc(cell.Members, func(m Member) bool {
						return m.Voter == voter && m.Answers != voter && m.Lasts >= replaceAfter
					})
				}
				if margin >= 0 && has(true) && (has(false) || voters%2 == 0) {
					t.Fatalf("%s: a dead voter stays", letters)
				}
				return
			}
			i := slices.IndexFunc(cell.Members, func(m Member) bool { return m.ID == c.Server })
			m := cell.Members[i]
			cell.Members[i].Voter = c.Do == Promote
			if c.Do == Remove {
				cell.Members = slices.Delete(cell.Members, i, i+1)
			}
			nowVoters, nowMargin := count()
			surplus := rules.Diskless && voters > rule.VotersMax
			switch {
			case margin < 0 || nowMargin < margin && !(surplus && voters > rule.VotersMax+1) || step > len(letters),
				m.Answers != (c.Do == Promote) && !surplus,
				rules.Diskless && c.Do == Promote && nowVoters > rule.VotersMax,
				rules.Diskless && c.Do != Promote && m.Lasts < demoteAfter && !surplus,
				!rules.Diskless && (m.Lasts < replaceAfter || (nowVoters-1)/2 < (voters-1)/2):
				t.Fatalf("%s with %+v, step %d: %v", letters, rules, step, c)
			}
		}
	}
	var grow func(letters, kinds string, rules Rules)
	grow = func(letters, kinds string, rules Rules) {
		try(letters, rules)
		for i := 0; i < len(kinds) && len(letters) < 10; i++ {
			grow(letters+kinds[i:i+1], kinds[i:], rules)
		}
	}
	grow("T", "TQDOsnd", testRules(false, 0))
	for expect := range rule.VotersMax {
		grow("T", "TUQStu", testRules(true, expect+1))
	}
}
