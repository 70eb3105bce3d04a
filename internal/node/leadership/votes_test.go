package leadership

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/rule"
)

const testSilence = 2 * time.Second

// viewsOf makes a member of each letter, named by its position. Voters are T (tried), U (untried),
// Q (quiet for a moment) and S (silent for long). Nonvoters are t and u (candidates) and n (none).
func viewsOf(letters string) []memberView {
	var members []memberView
	for i, c := range letters {
		m := memberView{id: raft.ServerID(fmt.Sprint(i)), voter: c < 'a', passedTrial: c == 'T' || c == 't', candidate: c == 't' || c == 'u'}
		m.Answers = c != 'Q' && c != 'S'
		if c == 'S' {
			m.Lasts = testSilence
		}
		members = append(members, m)
	}
	return members
}

func TestNextVote(t *testing.T) {
	gives := func(id raft.ServerID) voteChange { return voteChange{server: id, promote: true} }
	takes := func(id raft.ServerID) voteChange { return voteChange{server: id} }
	for _, c := range []struct {
		name, members string
		expect        int
		want          voteChange
	}{
		{"one newcomer beside three", "TTTu", 3, gives("3")},
		{"a second one waits", "TTTUu", 3, voteChange{}},
		{"also when the first has replaced a voter", "TTUu", 3, voteChange{}},
		{"until its trial ends", "TTUt", 3, gives("3")},
		{"two newcomers could replace half of four", "TTTTUu", 4, voteChange{}},
		{"but not of five", "TTTTUu", 5, gives("5")},
		{"a newcomer could replace the only voter", "Tu", 1, voteChange{}},
		{"the cell lacks voters", "TUu", 3, gives("2")},
		{"the tried candidate comes first", "TTTut", 3, gives("4")},
		{"seven voters are enough", "TTTTTTTt", 7, voteChange{}},
		{"no vote beside a quiet voter", "TTQt", 3, voteChange{}},
		{"an odd cell keeps a silent voter", "TTSn", 3, voteChange{}},
		{"unless a candidate waits", "TTSu", 3, takes("2")},
		{"an even cell does not", "TTTS", 3, takes("3")},
		{"unless it can grow", "TTTSt", 3, gives("4")},
		{"not by a second doubtful voter", "TTTSu", 3, takes("3")},
	} {
		if got := nextVote(viewsOf(c.members), c.expect, testSilence); got != c.want {
			t.Errorf("%s: %s gives %+v, want %+v", c.name, c.members, got, c.want)
		}
	}
}

// In every cell with a majority, the changes come to an end. None of them lowers the number of
// answering voters that may fail, or takes the vote of a member that has not been silent for long.
func TestVoteChangesDoNoHarm(t *testing.T) {
	margin := func(members []memberView) (margin, voters int) {
		for _, m := range members {
			if m.voter {
				voters++
				if m.Answers {
					margin++
				}
			}
		}
		return margin - (voters/2 + 1), voters
	}
	try := func(letters string, expect int) {
		members := viewsOf(letters)
		for step := 0; ; step++ {
			before, _ := margin(members)
			v := nextVote(members, expect, testSilence)
			if before < 0 || v == (voteChange{}) {
				return
			}
			m := &members[slices.IndexFunc(members, func(m memberView) bool { return m.id == v.server })]
			m.voter = v.promote
			after, voters := margin(members)
			if after < before || step > len(members) || v.promote && voters > rule.VotersMax || !v.promote && m.Lasts < testSilence {
				t.Fatalf("%s with Expect %d, step %d: %v", letters, expect, step, v)
			}
		}
	}
	var grow func(letters, kinds string)
	grow = func(letters, kinds string) {
		for expect := range rule.VotersMax {
			try(letters, expect+1)
		}
		for i := 0; i < len(kinds) && len(letters) < 10; i++ {
			grow(letters+kinds[i:i+1], kinds[i:])
		}
	}
	grow("", "TUQStu")
}
