package elections_test

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// Candidates counts a candidate without a Priority even while a dead candidate, which never entered
// the lock's queue, is first in the order.
func TestDeadCandidateHidesNoCandidateWithoutPriority(t *testing.T) {
	run(t, "member and remote client", 1, withDir, func(s *stage) {
		want := func(when string, listed int) {
			for _, c := range []*chubby.Client{s.Cell.Node(0).Client, s.Cell.Dial()} {
				if list, others, err := c.Candidates(s.Context(), path); len(list) != listed || others != 1 || err != nil {
					s.Errorf("%s: got %+v, %d others, %v; want %d candidates and 1 other", when, list, others, err, listed)
				}
			}
		}
		s.on(0, healthy, ordered(0))
		stopFirst := s.startNamed("first", healthy, ordered(2))
		time.Sleep(time.Second)
		second := s.Cell.Dial()
		s.Campaign(second, "second", healthy, ordered(1))
		s.startNamed("plain", healthy, nil)
		s.begin()
		want("while all run", 3)

		s.Cell.CrashClient(second)
		stopFirst()
		time.Sleep(time.Second)
		want("with the dead candidate first", 2)
	})
}
