package state

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Listing the locks under a path, one page at a time, returns every lock exactly once and in sorted
// order.
func TestLockedListsLocksInPathOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	m := NewMachine(New("c", 1))
	index := uint64(0)
	apply := func(c command.Command) command.Result {
		index++
		res, err := m.Apply(index, 1, command.Append(nil, &c))
		if err != nil {
			t.Fatal(err)
		}
		return res
	}
	apply(command.Command{Kind: command.KindOpenSession, Session: 1, Name: "s", Lease: 1000})
	names := []string{"a", "a-", "a0", "b", "é", "a b"}
	var paths []string
	for seq := uint64(1); seq <= 200; seq++ {
		path := ""
		for range 1 + r.IntN(3) {
			path += "/" + names[r.IntN(len(names))]
		}
		if res := apply(command.Command{Kind: command.KindLock, Session: 1, Seq: seq, AckedBelow: seq, Mode: fence.Exclusive, Path: path}); res.Code == command.OK && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	root, _ := m.Publish()
	if len(paths) < 50 {
		t.Fatalf("only %d locks", len(paths))
	}
	for _, top := range append([]string{"/", "/none"}, paths...) {
		var want []string
		for _, path := range paths {
			if path == top || top == "/" || strings.HasPrefix(path, top+"/") {
				want = append(want, path)
			}
		}
		// The lock on top itself comes first, followed by the locks below it in path order.
		slices.SortStableFunc(want, func(a, b string) int {
			if (a == top) != (b == top) {
				return map[bool]int{true: -1, false: 1}[a == top]
			}
			return strings.Compare(a, b)
		})
		for i := range len(want) + 1 {
			after := ""
			if i > 0 {
				after = want[i-1]
			}
			var got []string
			root.Locked(top, after, func(path string) bool { got = append(got, path); return len(got) < 7 })
			if rest := want[i:]; !slices.Equal(got, rest[:min(7, len(rest))]) {
				t.Fatalf("below %s, after %q: got %q, want %q", top, after, got, rest)
			}
		}
	}
}
