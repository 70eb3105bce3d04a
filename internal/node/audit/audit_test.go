package audit

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/state"
)

// Marks are written as a digit, the index, and a letter, the hash. said is by voter; "" did not
// answer.
func TestJudge(t *testing.T) {
	parse := func(text string) (list []state.Mark) {
		for _, w := range strings.Fields(text) {
			list = append(list, state.Mark{Index: uint64(w[0] - '0'), Hash: uint64(w[1])})
		}
		return list
	}
	for _, c := range []struct {
		name  string
		said  []string
		found string
		open  bool   // it is not known yet who is right
		final string // found, if nobody is waited for; only where open
	}{
		{name: "one", said: []string{"1a 2b"}, found: "1a 2b"},
		{name: "nothing yet", said: []string{"", "", ""}},
		{name: "all", said: []string{"1a", "1a", "1a"}, found: "1a"},
		{name: "minority of three", said: []string{"1a", "1a", "1x"}, found: "1a"},
		{name: "one of three lags", said: []string{"1a 2b", "1a", "1a 2b"}, found: "1a 2b"},
		{name: "too few at any index", said: []string{"1a", "2b", ""}},
		{name: "half of two", said: []string{"1a", "1x"}, found: "1a 1x"},
		{name: "half of four", said: []string{"1a", "1x", "1x", "1a"}, found: "1a 1x"},
		{name: "three ways", said: []string{"1a", "1x", "1y"}, found: "1a 1x 1y"},
		{name: "one silent", said: []string{"1a", "1x", ""}, open: true, final: "1a 1x"},
		{name: "two of five silent", said: []string{"1a", "1x", "1a", "", ""}, open: true, final: "1a 1x"},
		{name: "two silent, yet decided", said: []string{"1a", "1a", "1a", "", ""}, found: "1a"},
		{name: "settled later", said: []string{"1a 2b", "1x", "2b"}, found: "2b"},
		{name: "agreed first, split then", said: []string{"1a 2b", "1a 2x"}, found: "1a 2b 2x"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var voters []raft.ServerID
			said := map[raft.ServerID][]state.Mark{"nonvoter": parse("1x 2x")}
			for i, text := range c.said {
				id := raft.ServerID(rune('a' + i))
				voters, said[id] = append(voters, id), parse(text)
			}
			check := func(final bool, want string, open bool) {
				t.Helper()
				found, o := Judge(voters, said, final)
				slices.SortFunc(found, func(a, b state.Mark) int { return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Hash, b.Hash)) })
				if !slices.Equal(found, parse(want)) || o != open {
					t.Errorf("final %v: got %v, %v, want %v, %v", final, found, o, parse(want), open)
				}
			}
			check(false, c.found, c.open)
			check(true, c.found+c.final, false)
		})
	}
}

func TestMarks(t *testing.T) {
	m := state.NewMachine(state.New("c", 1))
	var marks Marks
	pass := func(index uint64) {
		m.Advance(index, 1)
		root, _ := m.Publish()
		marks.Passed(root)
	}
	pass(999)
	if got := marks.Newest(); got != nil {
		t.Error(got)
	}
	for i := uint64(1000); i <= 12_500; i += 500 {
		pass(i)
	}
	list := marks.Newest()
	if len(list) != maxMarks || list[0].Index != 5000 || list[maxMarks-1].Index != 12_000 {
		t.Error(list)
	}
	again, err := state.ParseMarks(state.AppendMarks(nil, list))
	if err != nil || !slices.Equal(again, list) {
		t.Error(again, err)
	}
	if _, err := state.ParseMarks(bytes.Repeat([]byte{1}, 17)); err == nil {
		t.Error("17 bytes are no marks")
	}
	if err := marks.Differ(list[:3]); err != nil || marks.AgreedIndex() != 7000 {
		t.Error(err, marks.AgreedIndex())
	}
	// What another state had does not count against a snapshot's.
	marks.SnapshotInstalled(m.State())
	if got := marks.Newest(); !slices.Equal(got, list[maxMarks-1:]) {
		t.Error(got)
	}
}
