// Package failovers tests how a cell replaces its Raft leader, and measures the slowest of many
// failovers in virtual time:
//
//	go test ./internal/test/failovers -v -run TestFailoverTimes -failovers 500
package failovers

import (
	"cmp"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby/internal/test/slow"
)

func TestMain(m *testing.M) {
	slow.CollectGarbageLessOften()
	m.Run()
}

// skipUnlessSlow skips a test that starts many cells.
func skipUnlessSlow(t *testing.T) {
	t.Helper()
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("starts many cells")
	}
}

// wantUsuallyAtMost repeats play, each time in a new bubble, until 6 results are within the limit. It
// fails if 9 results have exceeded the limit by then. Raft's timers are random, so one result proves
// nothing. If 1 play in 20 is unlucky, this check fails less than once in 100 million runs.
func wantUsuallyAtMost[T cmp.Ordered](t *testing.T, limit T, play func(*testing.T) T) {
	t.Helper()
	skipUnlessSlow(t)
	var good, bad []T
	for len(good) < 6 {
		synctest.Test(t, func(t *testing.T) {
			if got := play(t); got <= limit {
				good = append(good, got)
			} else {
				bad = append(bad, got)
			}
		})
		if len(bad) == 9 {
			t.Fatalf("got %v and %v, want at most %v in most plays", bad, good, limit)
		}
	}
	t.Logf("within the limit: %v, above it: %v", good, bad)
}
