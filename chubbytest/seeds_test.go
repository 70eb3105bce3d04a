package chubbytest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestParseSeeds(t *testing.T) {
	for text, want := range map[string][2]uint64{"": {1, 10}, "7": {7, 7}, "0-500": {0, 500}, " 3 - 4\r\n": {3, 4}} {
		if first, last, err := parseSeeds(text); err != nil || [2]uint64{first, last} != want {
			t.Errorf("%q: got %d to %d, %v; want %v", text, first, last, err, want)
		}
	}
	for _, text := range []string{"x", "-1", "1-", "5-4", "1,2", "1-2-3", "18446744073709551615"} {
		if _, _, err := parseSeeds(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestRepeatCommandQuotesTestName(t *testing.T) {
	got, want := repeatCommand("TestA/it's_(b)", 7), `CHUBBYTEST_SEEDS=7 go test -run '^TestA$/^it'\''s_\(b\)$' -count=5`
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestSeedDeterminesFaults(t *testing.T) {
	same := func(a, b uint64) bool {
		return slices.EqualFunc(plan(a, allFaults()), plan(b, allFaults()), func(a, b step) bool { return a.name == b.name && a.draw == b.draw })
	}
	if !same(1, 1) || same(1, 2) {
		t.Errorf("seed 1 equals itself: %v, and seed 2: %v", same(1, 1), same(1, 2))
	}
}

func TestKindOfCallIgnoresArguments(t *testing.T) {
	for name, want := range map[string]string{"publish 17": "publish", " charge-17 x": "charge-", "": "unnamed", "17": "unnamed"} {
		if got := kindOf(name); got != want {
			t.Errorf("%q: got %q, want %q", name, got, want)
		}
	}
}

func TestLongStoryKeepsItsBeginningAndEnd(t *testing.T) {
	var events []string
	for i := range 100 {
		events = append(events, fmt.Sprint(i))
	}
	got := formatFailure("problem\nplace", events, "guess")
	if strings.Count(got, "\n") != storyLines-1 || !strings.HasPrefix(got, "problem\nplace\n0\n") || !strings.HasSuffix(got, "\n99\nHint: guess") {
		t.Errorf("got:\n%s", got)
	}
}
