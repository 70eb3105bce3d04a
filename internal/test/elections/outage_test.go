package elections_test

import (
	"testing"
	"time"
)

// A replica that stops because it has lost its cell does not warn that Priority has no effect, which
// would send the operator to the access control lists.
func TestLostCellIsNotBlamedOnPriority(t *testing.T) {
	for range 3 { // the warning came from a race
		run(t, "", 3, withExpect, func(s *stage) {
			s.on(0, healthy, ordered(1))
			s.Cell.Crash(1)
			s.Cell.Crash(2)
			time.Sleep(90 * time.Second)
			s.Cell.Stop(0)
			if lines := s.log.with("Priority has no effect"); len(lines) > 0 {
				s.Errorf("needless warning: %s", lines)
			}
		})
	}
}
