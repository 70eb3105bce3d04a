package member

import (
	"testing"
	"testing/synctest"
	"time"
)

// A voter's timeout grows with terms that commit nothing, until a commit or a long time without a new term.
func TestEmptyTermsLengthenTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const heartbeat = time.Second
		var e emptyTerms
		for _, step := range []struct {
			name         string
			term, commit uint64
			after, want  time.Duration // in heartbeat timeouts
		}{
			{"first election", 1, 0, 1, 1},
			{"second election", 2, 0, 1, 4},
			{"third election", 3, 0, 1, 10},
			{"longest timer of a candidate", 3, 0, 20, 10},
			{"fourth election", 4, 0, 1, 10},
			{"fifth election", 5, 0, 1, 10},
			{"the series repeats", 6, 0, 1, 1},
			{"skipped terms count once", 10, 0, 1, 1},
			{"second election of the repetition", 11, 0, 1, 4},
			{"commit", 11, 1, 1, 1},
			{"first election after the commit", 12, 1, 1, 1},
			{"second election after the commit", 13, 1, 1, 4},
			{"partition", 13, 1, 26, 1},
		} {
			time.Sleep(step.after * heartbeat)
			e.observe(step.term, step.commit, heartbeat)
			if got := e.timeout(heartbeat); got != step.want*heartbeat {
				t.Errorf("%s: got %v, want %v", step.name, got, step.want*heartbeat)
			}
		}
	})
}
